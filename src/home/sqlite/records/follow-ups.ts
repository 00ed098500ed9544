/** Stores follow-ups, the state of the app's schedules, and the location at which `perform` may be called. */
import { realpathSync } from 'node:fs'
import { crc32 } from 'node:zlib'
import {
  type DueFollowUps,
  type DuePage,
  type FollowUpChanges,
  type FollowUpSummary,
  isImmediatePage,
  keyMemberOf,
  listedBytesMax,
  rangeBytesMax,
  type RangeFilter,
  rangeRowsMax,
  type StoredFollowUp,
} from '../../follow-up-contract.ts'
import type { AppFile } from '../app-file.ts'
import { parseChecked, withChecksum } from './checksum.ts'

interface FollowUpRow {
  readonly number: number
  readonly due: number | null
  readonly body: string
  readonly crc: number
}

/** The recorded location of a backup. It is not a path, so it differs from the location of every restored file. */
const backupLocation = 'backup'

/** Selects the rows after a place in a lane. SQLite would not use `number` of a row value to seek in the index, so there are two ranges. */
const dueRows = (
  columns: string,
): string => `select ${columns} from headrace_follow_up where lane = ?1 and due = ?2 and number > ?3 and ?2 <= ?4
  union all select ${columns} from headrace_follow_up where lane = ?1 and due > ?2 and due <= ?4 order by due, number limit ?5`

/** A limit bounds the rows of a range. SQLite would read past an upper bound on `number` if ANALYZE had once found the table small. */
const rangeRows = `(select number from headrace_follow_up where number > ?1 order by number limit ${rangeRowsMax})
  cross join headrace_follow_up using (number)`

export class FollowUps {
  readonly #file: AppFile
  /** False for a file that lacks the migration step and is opened without it: read-only, or as a backup. */
  readonly #hasTables: boolean
  size = 0

  constructor(file: AppFile) {
    this.#file = file
    this.#hasTables = file.statement("select 1 from sqlite_master where name = 'headrace_follow_up'").get() !== undefined
    if (this.#hasTables) this.size = (file.statement('select count(*) as n from headrace_follow_up').get() as { n: number }).n
  }

  change({ deleteNumbers, deleteNames, insert, schedules, positions, allowsPerform }: FollowUpChanges): void {
    const deleted = this.#delete('number', deleteNumbers) + this.#delete('name', deleteNames)
    this.#file.insertRows(
      'insert into headrace_follow_up (number, lane, due, name, command, body, crc)',
      insert.map(({ number, due, ...body }) => [number, body.lane, due, body.name ?? null, body.command, ...withChecksum(body, number)]),
    )
    if (schedules !== undefined) this.#setState('schedules', schedules)
    if (positions !== undefined) this.#file.statement('replace into headrace_position values (1, ?, ?)').run(...withChecksum(positions))
    if (allowsPerform === true) this.#setState('location', realpathSync(this.#file.path))
    this.#file.afterCommit(() => {
      this.size += insert.length - deleted
    })
  }

  /** Makes rows due whose follow-ups have become dead letters. */
  reschedule(numbers: readonly number[]): void {
    for (const number of numbers) this.#file.statement('update headrace_follow_up set due = 0 where number = ?').run(number)
  }

  markAsBackup(): void {
    if (this.#hasTables && this.#state('location') !== null) this.#setState('location', backupLocation)
  }

  summary(): FollowUpSummary {
    const groups = this.#file.statement('select lane, command, count(*) as count from headrace_follow_up group by lane, command').all()
    const accepted = this.#file.statement('select number, name from headrace_follow_up where lane = ? and due is null')
    const location = this.#state('location')
    return {
      groups: groups as unknown as FollowUpSummary['groups'],
      accepted: [...new Set(groups.map(({ lane }) => lane as string))]
        .flatMap((lane) => accepted.all(lane) as { number: number; name: string | null }[])
        .map(({ number, name }) => ({ number, name: name ?? undefined })),
      schedules: this.#state('schedules'),
      location: location === null ? 'unknown' : location === realpathSync(this.#file.path) ? 'original' : 'copy',
    }
  }

  due(page: DuePage): DueFollowUps {
    const { lane, after, until, limit, bytesMax } = page
    const stored = this.#file.statement(dueRows('number, due, body, crc')).iterate(lane, after.due, after.number, until, limit)
    const { rows, isFull } = this.#page(stored as Iterable<FollowUpRow>, bytesMax)
    const next = this.#file.statement('select min(due) as due from headrace_follow_up where lane = ? and due > ?')
    const nextDue = isImmediatePage(page) ? null : (next.get(lane, until) as { due: number | null }).due
    return { rows, isFull: isFull || rows.length === limit, nextDue }
  }

  countDue({ lane, after, until, limit }: Omit<DuePage, 'bytesMax'>): number {
    const counted = this.#file.statement(`select count(*) as n from (${dueRows('number, due')})`)
    return (counted.get(lane, after.due, after.number, until, limit) as { n: number }).n
  }

  list({ after, until, limit, name, command, key }: RangeFilter): StoredFollowUp[] {
    if (!this.#hasTables) return []
    const rows = this.#file
      .statement(
        `select number, due, body, crc from ${until === undefined ? 'headrace_follow_up' : rangeRows}
         where number > ?1 and (?2 is null or number <= ?2) and ${name === undefined ? '?3 is null' : 'name = ?3'}
         and (?4 is null or command = ?4) and (?5 is null or instr(body, ?5) > 0) order by number limit ?6`,
      )
      .iterate(after, until ?? null, name ?? null, command ?? null, keyMemberOf(key), limit)
    return this.#page(rows as Iterable<FollowUpRow>, listedBytesMax).rows
  }

  rangeEnd(after: number): number | null {
    const end = this.#file.statement(`select max(number) as number from (
      select number, sum(bytes) over (order by number) - bytes as before
      from (select number, octet_length(body) as bytes from headrace_follow_up where number > ?1 order by number limit ?2)
    ) where before < ?3`)
    return (end.get(after, rangeRowsMax, rangeBytesMax) as { number: number | null }).number
  }

  #page(stored: Iterable<FollowUpRow>, bytesMax: number): { readonly rows: StoredFollowUp[]; readonly isFull: boolean } {
    const rows: StoredFollowUp[] = []
    let bytes = 0
    for (const { number, due, body, crc } of stored) {
      rows.push(Object.assign(parseChecked<StoredFollowUp>(this.#file, `the follow-up ${number}`, body, crc, number), { number, due }))
      bytes += Buffer.byteLength(body)
      if (bytes >= bytesMax) break
    }
    return { rows, isFull: bytes >= bytesMax }
  }

  /** Deletes one row at a time. For a list of values, SQLite would scan the table if ANALYZE had once found it small. */
  #delete(column: 'number' | 'name', values: readonly (number | string)[]): number {
    if (values.length === 0 || this.size === 0) return 0
    const statement = this.#file.statement(`delete from headrace_follow_up where ${column} = ?`)
    return values.reduce<number>((deleted, value) => deleted + Number(statement.run(value).changes), 0)
  }

  #state(name: 'schedules' | 'location'): string | null {
    const row = this.#file.statement('select value, crc from headrace_follow_up_state where name = ?').get(name)
    if (row === undefined) return null
    const { value, crc } = row as { value: string; crc: number }
    return parseChecked<string>(this.#file, `the stored ${name}`, value, crc, crc32(name))
  }

  #setState(name: 'schedules' | 'location', value: string): void {
    this.#file.statement('replace into headrace_follow_up_state values (?, ?, ?)').run(name, ...withChecksum(value, crc32(name)))
  }
}
