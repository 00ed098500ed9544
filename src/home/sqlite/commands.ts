/**
 * Commands that wait in home, in order of position. A *parked* one waits for its
 * key, which is *blocked* until a time, or, behind a dead letter, until somebody
 * redrives or drops that.
 */
import { crc32 } from 'node:zlib'
import { hash53 } from '../../std/hash.ts'
import type { BlockedKey, Entry, KnownId } from '../contract.ts'
import { damaged, sealed, unsealed } from './checked.ts'
import type { AppFile } from './file.ts'
import { IdIndex } from './id-index.ts'

interface CommandRow {
  readonly position: number
  readonly key: string
  readonly parked: number
  readonly entry: string
  readonly crc: number
}

interface Reading {
  readonly limit: number
  readonly bytesMax: number
}

export class Commands {
  readonly #file: AppFile
  readonly #seed: number
  readonly #ids = new IdIndex()
  waiting = 0
  waitingBytes = 0
  parked = 0

  /** Counts what waits, and checks every checksum. Throws 'data-corrupt'. */
  constructor(file: AppFile, identity: string) {
    this.#file = file
    this.#seed = crc32(identity)
    const rows = file.run('select position, key, parked, entry, crc from headrace_command').iterate() as Iterable<CommandRow>
    for (const row of rows) this.#count(this.#entryOf(row), row.parked)
  }

  /** Puts commands that are new to home, or that were taken out in this transaction. */
  insert(entries: readonly Entry[], parked: 0 | 1): void {
    if (entries.length === 0) return
    this.#file.insertRows(
      'insert into headrace_command (position, key, parked, entry, crc)',
      entries.map((entry) => [entry.position, entry.key, parked, ...sealed(entry, placeOf({ ...entry, parked }))]),
    )
    this.#file.afterCommit(() => {
      for (const entry of entries) this.#count(entry, parked)
    })
  }

  /** Takes commands out of home, and returns those that were there. */
  take(positions: readonly number[]): { readonly entry: Entry; readonly parked: number }[] {
    if (positions.length === 0 || this.waiting === 0) return []
    const rows = this.#file
      .run('delete from headrace_command where position in (select value from json_each(?)) returning position, key, parked, entry, crc')
      .all(JSON.stringify(positions)) as CommandRow[]
    const taken = rows.map((row) => ({ entry: this.#entryOf(row), parked: row.parked }))
    this.#file.afterCommit(() => {
      for (const { entry, parked } of taken) {
        this.#ids.remove(this.#hash(entry.id), entry.position)
        this.waiting -= 1
        this.waitingBytes -= entry.input.length
        this.parked -= parked
      }
    })
    return taken
  }

  /** Waiting commands past `after` that are not parked. */
  read({ after, limit, bytesMax }: Reading & { readonly after: number }): Entry[] {
    return this.#listed('position > ? and parked = 0', after, limit, bytesMax)
  }

  readParked({ keys, limit, bytesMax }: Reading & { readonly keys: readonly string[] }): Entry[] {
    return this.#listed('parked = 1 and key in (select value from json_each(?))', JSON.stringify(keys), limit, bytesMax)
  }

  at(position: number): Entry | null {
    return this.#listed('position = ?', position, 1, 0)[0] ?? null
  }

  find(id: string): Entry | null {
    if (this.waiting === 0) return null
    for (const position of this.#ids.find(this.#hash(id))) {
      const entry = this.at(position)
      if (entry === null) throw damaged(this.#file, `the command at position ${position} is missing`)
      if (entry.id === id) return entry
    }
    return null
  }

  known(id: string): KnownId | null {
    const entry = this.find(id)
    return entry === null ? null : { id, known: 'waiting', digest: entry.digest }
  }

  oldestAcceptedAt(): number | null {
    return this.#listed('position > ?', 0, 1, 0)[0]?.acceptedAt ?? null
  }

  block(key: string, retryAt: number | null): void {
    this.#file
      .run('insert into headrace_blocked_key (key, retry_at) values (?, ?) on conflict (key) do update set retry_at = excluded.retry_at')
      .run(key, retryAt)
  }

  /** Blocks a key for the commands that were parked now, unless it waits already. */
  blockFor(key: string): void {
    this.#file.run('insert into headrace_blocked_key (key, retry_at) values (?, 0) on conflict (key) do nothing').run(key)
  }

  /** A key whose last parked command is gone is free, unless a dead letter blocks it. */
  freeIfEmpty(key: string): void {
    this.#file
      .run(
        'delete from headrace_blocked_key where key = ? and retry_at is not null and not exists (select 1 from headrace_command where parked = 1 and key = headrace_blocked_key.key)',
      )
      .run(key)
  }

  /** Whether a dead letter blocks one of these keys. */
  anyHeld(keys: readonly string[]): boolean {
    const held = this.#file.run('select 1 from headrace_blocked_key where retry_at is null and key in (select value from json_each(?))')
    return held.get(JSON.stringify(keys)) !== undefined
  }

  blockedKeys(): BlockedKey[] {
    const rows = this.#file
      .run(
        `select key, retry_at, (select count(*) from headrace_command where parked = 1 and key = headrace_blocked_key.key) as parked
         from headrace_blocked_key order by key`,
      )
      .all() as { key: string; retry_at: number | null; parked: number }[]
    return rows.map(({ key, retry_at: retryAt, parked }) => ({ key, retryAt, parked }))
  }

  get blockedCount(): number {
    return (this.#file.run('select count(*) as n from headrace_blocked_key').get() as { n: number }).n
  }

  #count({ id, position, input }: Entry, parked: number): void {
    this.#ids.add(this.#hash(id), position)
    this.waiting += 1
    this.waitingBytes += input.length
    this.parked += parked
  }

  #listed(where: string, value: string | number, limit: number, bytesMax: number): Entry[] {
    const rows = this.#file
      .run(`select position, key, parked, entry, crc from headrace_command where ${where} order by position limit ?`)
      .iterate(value, limit) as Iterable<CommandRow>
    const entries: Entry[] = []
    let bytes = 0
    for (const row of rows) {
      const entry = this.#entryOf(row)
      bytes += entry.input.length
      if (entries.length > 0 && bytes > bytesMax) break
      entries.push(entry)
    }
    return entries
  }

  #hash(id: string): number {
    return hash53(id, this.#seed) >>> 0
  }

  #entryOf(row: CommandRow): Entry {
    return unsealed(this.#file, `the command at position ${row.position}`, row.entry, row.crc, placeOf(row))
  }
}

/** What a row says beside its entry, for the checksum. */
function placeOf({ position, key, parked }: Pick<CommandRow, 'position' | 'key' | 'parked'>): number {
  return crc32(`${position} ${parked} ${key}`)
}
