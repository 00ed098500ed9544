/**
 * The waiting commands that home stores, ordered by position. A *parked* command waits because its key is *blocked*. A
 * key is blocked either until a retry time, or by a dead letter until an operator redrives or drops that dead letter.
 */
import { crc32 } from 'node:zlib'
import { hash53 } from '../../../std/hash.ts'
import type { BlockedKey, Entry, KnownId, ParkedPage } from '../../contract.ts'
import { corruptFileError, withChecksum, parseChecked } from './checksum.ts'
import type { AppFile } from '../app-file.ts'
import { IdIndex } from './id-index.ts'

interface CommandRow {
  readonly position: number
  readonly key: string
  readonly parked: number
  readonly entry: string
  readonly crc: number
}

/** At startup, commands are read in pages. A command that is larger than `pagedBytesMax` is read separately. */
const pageRows = 500
const pagedBytesMax = 16 * 1024

/** Selects the positions of the first parked commands of each given key. */
const firstOfKeys = `select own.position from json_each(?) as due cross join headrace_command as own
  where own.position in (select position from headrace_command where parked = 1 and key = due.value order by position limit ?)`

export class Commands {
  readonly #file: AppFile
  readonly #seed: number
  readonly #ids = new IdIndex()
  waiting = 0
  waitingBytes = 0
  parked = 0
  blockedCount: number

  /** Counts the waiting commands, and verifies every checksum. Throws 'data-corrupt'. */
  constructor(file: AppFile, identity: string) {
    this.#file = file
    this.#seed = crc32(identity)
    // Read pages of rows as arrays. This takes less than half the time of reading single rows as objects.
    const page = file.statement(
      `select position, key, parked, iif(octet_length(entry) <= ${pagedBytesMax}, entry, null), crc
       from headrace_command where position > ? order by position limit ${pageRows}`,
    )
    page.setReturnArrays(true)
    for (let after = Number.MIN_SAFE_INTEGER, isFull = true; isFull;) {
      const rows = page.all(after) as unknown as [number, string, number, string | null, number][]
      for (const [position, key, parked, entry, crc] of rows) {
        this.#track(entry === null ? (this.at(position) as Entry) : this.#entryOf({ position, key, parked, entry, crc }), parked)
        after = position
      }
      isFull = rows.length === pageRows
    }
    this.blockedCount = (file.statement('select count(*) as n from headrace_blocked_key').get() as { n: number }).n
  }

  /** Inserts commands that are new to home, or that were removed earlier in this transaction. */
  insert(entries: readonly Entry[], parked: 0 | 1): void {
    if (entries.length === 0) return
    this.#file.insertRows(
      'insert into headrace_command (position, key, parked, entry, crc)',
      entries.map((entry) => [entry.position, entry.key, parked, ...withChecksum(entry, checksumSeedOf({ ...entry, parked }))]),
    )
    this.#file.afterCommit(() => {
      for (const entry of entries) this.#track(entry, parked)
    })
  }

  /** Returns the commands that existed. */
  remove(positions: readonly number[]): { readonly entry: Entry; readonly parked: number }[] {
    if (positions.length === 0 || this.waiting === 0) return []
    const rows = this.#file
      .statement(
        'delete from headrace_command where position in (select value from json_each(?)) returning position, key, parked, entry, crc',
      )
      .all(JSON.stringify(positions)) as unknown as CommandRow[]
    const removed = rows.map((row) => ({ entry: this.#entryOf(row), parked: row.parked }))
    this.#file.afterCommit(() => {
      for (const { entry, parked } of removed) {
        this.#ids.remove(this.#hash(entry.id), entry.position)
        this.waiting -= 1
        this.waitingBytes -= entry.input.length
        this.parked -= parked
      }
    })
    return removed
  }

  /** Returns the waiting commands with a position greater than `after`: those that are not parked, or with `parked` those that are. */
  read({ after, limit, bytesMax }: { readonly after: number; readonly limit: number; readonly bytesMax: number }, parked = false): Entry[] {
    // The plus sign keeps SQLite from sorting the index of parked commands for every page.
    return this.#select(`position > ? and ${parked ? '+parked = 1' : 'parked = 0'}`, [after], limit, bytesMax)
  }

  readParked({ keys, keyLimit, limit, bytesMax }: ParkedPage): Entry[] {
    return this.#select(`position in (${firstOfKeys})`, [JSON.stringify(keys), keyLimit], limit, bytesMax)
  }

  at(position: number): Entry | null {
    return this.#select('position = ?', [position], 1, 0)[0] ?? null
  }

  find(id: string): Entry | null {
    if (this.waiting === 0) return null
    for (const position of this.#ids.find(this.#hash(id))) {
      const entry = this.at(position)
      if (entry === null) throw corruptFileError(this.#file, `the command at position ${position} is missing`)
      if (entry.id === id) return entry
    }
    return null
  }

  known(id: string): KnownId | null {
    const entry = this.find(id)
    return entry === null ? null : { id, known: 'waiting', digest: entry.digest }
  }

  oldestAcceptedAt(): number | null {
    return this.#select('position > ?', [0], 1, 0)[0]?.acceptedAt ?? null
  }

  block(key: string, retryAt: number | null): void {
    this.blockIfFree(key)
    this.#file.statement('update headrace_blocked_key set retry_at = ? where key = ?').run(retryAt, key)
  }

  /** Blocks a key whose commands have just been parked. Does nothing if the key is already blocked. */
  blockIfFree(key: string): void {
    const insert = this.#file.statement('insert into headrace_blocked_key (key, retry_at) values (?, 0) on conflict (key) do nothing')
    if (insert.run(key).changes > 0) this.#file.afterCommit(() => this.blockedCount++)
  }

  /** Unblocks a key that has no parked commands left, unless a dead letter blocks the key. */
  freeIfEmpty(key: string): void {
    const free = this.#file.statement(
      'delete from headrace_blocked_key where key = ? and retry_at is not null and not exists (select 1 from headrace_command where parked = 1 and key = headrace_blocked_key.key)',
    )
    if (free.run(key).changes > 0) this.#file.afterCommit(() => this.blockedCount--)
  }

  blockedKeys(): BlockedKey[] {
    const rows = this.#file
      .statement(
        `select key, retry_at, (select count(*) from headrace_command where parked = 1 and key = headrace_blocked_key.key) as parked
         from headrace_blocked_key order by key`,
      )
      .all() as { key: string; retry_at: number | null; parked: number }[]
    return rows.map(({ key, retry_at: retryAt, parked }) => ({ key, retryAt, parked }))
  }

  #track({ id, position, input }: Entry, parked: number): void {
    this.#ids.add(this.#hash(id), position)
    this.waiting += 1
    this.waitingBytes += input.length
    this.parked += parked
  }

  #select(where: string, values: readonly (string | number)[], limit: number, bytesMax: number): Entry[] {
    const rows = this.#file
      .statement(`select position, key, parked, entry, crc from headrace_command where ${where} order by position limit ?`)
      .iterate(...values, limit) as Iterable<CommandRow>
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
    return parseChecked(this.#file, `the command at position ${row.position}`, row.entry, row.crc, checksumSeedOf(row))
  }
}

/** The seed makes the checksum of the `entry` column cover the row's other columns too. */
function checksumSeedOf({ position, key, parked }: Pick<CommandRow, 'position' | 'key' | 'parked'>): number {
  return crc32(`${position} ${parked} ${key}`)
}
