/**
 * Provides access to `journal.sqlite`, the file in which version 0.1.0 stored the state that later versions store in
 * home. Converts the journal's rows to home's types, and records the progress of the import in the journal.
 */
import { existsSync, statSync } from 'node:fs'
import { basename, resolve } from 'node:path'
import { crc32 } from 'node:zlib'
import { openDatabase } from '../../connections/sqlite/file.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import type { DecisionLog } from '../../databases/participant-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { digestOfJson } from '../../std/json/json-digest.ts'
import type { BlockedKey, DeadLetter, Entry, StoredEvent, StoredOutcome } from '../contract.ts'
import { corruptFileError } from '../sqlite/records/checksum.ts'
import { decisionLogOf } from '../sqlite/decision-log.ts'
import { AppFile } from '../sqlite/app-file.ts'
import { examineWal, isDamaged } from '../sqlite/wal-check.ts'

/** The journal's format number at each stage of the import. Version 0.1.0 accepts only `open`. */
const formats = { open: 2, closed: 3, taken: 4 } as const
export type JournalState = keyof typeof formats

const pageRowsMax = 2_048
const pageCharactersMax = 4 * 1024 ** 2
/** The number of recent outcomes that are examined to decide which app a journal belongs to. */
const lastOutcomes = 1_000

const commandColumns = 'position, key, id, command, tenant, input, accepted_at as acceptedAt, attempts'
type CommandRow = Pick<Entry, 'position' | 'key' | 'id' | 'command' | 'tenant' | 'input' | 'acceptedAt' | 'attempts'>
type DeadLetterRow = CommandRow & Pick<DeadLetter, 'code' | 'message' | 'diedAt'> & { readonly blocks: number }
type WithChecksum<Row> = Row & { readonly crc: number }

const selectOutcomes = 'select id, status, digest, body, position, at, crc from outcome'
const selectDeadLetters = `select ${commandColumns}, code, message, died_at as diedAt, blocks from dead`
/**
 * An SQL condition for the commands to import as parked. It includes a command that was released for a retry while
 * later commands of its key are still parked. Otherwise the later commands would overtake it.
 */
const isParked = `(parked = 1 or exists (
  select 1 from entry as later where later.parked = 1 and later.key = entry.key and later.position > entry.position))`

export class Journal {
  readonly file: AppFile
  /** Database servers identify the app by this id, so home keeps it after the import. */
  readonly identity: string
  readonly epoch: number
  /** The highest command position that has been assigned. */
  readonly position: number
  readonly lastBatch: number
  /** The name of the queue from which the app read its commands, or null if it used no queue. */
  readonly queue: string | null
  readonly state: JournalState

  /** Opens the journal for reading, or returns null if there is none. Throws 'data-corrupt' or 'data-version'. */
  static openAt(dataDir: string): Journal | null {
    const options = { name: 'journal', path: resolve(dataDir, 'journal.sqlite'), schema: null }
    const { name, path } = options
    const log = examineWal(`${path}-wal`)
    if (!existsSync(path) || statSync(path).size === 0) {
      if (log === null) return null
      throw corruptFileError(options, `the file is missing, but its WAL ${path}-wal exists`)
    }
    const file = new AppFile(options, { marker: null, reader: openDatabase(name, path, { synchronous: 'full', readOnly: true }) })
    try {
      // Check for the journal's tables, because the file may instead be an app's own database that is named 'journal'.
      const tables = file.statement("select 1 from sqlite_master where name in ('meta', 'entry', 'outcome', 'redo', 'entry_parked')").all()
      if (isDamaged(log))
        throw corruptFileError(options, `its WAL ${path}-wal is corrupt, with ${log.commitsAfter} commits after the damage`)
      if (tables.length === 5) return new Journal(file)
      file.close()
      return null
    } catch (error) {
      file.close()
      throw sqliteError(name, error)
    }
  }

  private constructor(file: AppFile) {
    const rows = file.statement('select name, value from meta').all() as { name: string; value: string | number }[]
    const meta = new Map(rows.map(({ name, value }) => [name, value]))
    const state = (Object.keys(formats) as JournalState[]).find((each) => formats[each] === Number(meta.get('format')))
    if (state === undefined)
      throw new HeadraceError(
        'data-version',
        `${file.path} has format ${meta.get('format')}, which no release of Headrace has written. Nothing was changed.`,
        { details: { path: file.path } },
      )
    this.file = file
    this.state = state
    this.identity = String(meta.get('deployment'))
    this.epoch = Number(meta.get('epoch'))
    this.position = Number(meta.get('position'))
    this.lastBatch = Number(meta.get('batch'))
    this.queue = String(meta.get('queue') ?? '') || null
  }

  /** The names of the SQLite files that version 0.1.0 wrote under this journal, by database name. */
  get files(): Map<string, string> {
    const rows = this.file.statement('select name, path from file').all() as { name: string; path: string }[]
    return new Map(rows.map(({ name, path }) => [name, basename(path)]))
  }

  /** Looks for these command names among the waiting commands, the dead letters and the most recent outcomes. */
  hasAnyOf(commands: readonly string[]): boolean {
    const sent = this.file.statement(
      `select substr(id, 1, instr(id, '/') - 1) as name from (select id from outcome order by n desc limit ${lastOutcomes})
       union select command from dead union select command from entry`,
    )
    return (sent.all() as { name: string }[]).some(({ name }) => commands.includes(name))
  }

  /** Runs SQLite's quick integrity check. Throws 'data-corrupt'. */
  check(): void {
    const { quick_check: finding } = this.file.statement('pragma quick_check(1)').get() as { quick_check: string }
    if (finding !== 'ok') throw corruptFileError(this.file, finding)
  }

  /** The journal must be open for writing. The databases in `done` have moved to a home, and leave the list of files. */
  async setState(state: JournalState, done: readonly { readonly name: string }[] = []): Promise<void> {
    this.file.writeSync(() => {
      this.file.statement("update meta set value = ? where name = 'format'").run(formats[state])
      for (const { name } of done) this.file.statement('delete from file where name = ?').run(name)
    })
    // Move the change from the WAL into the main file, because users copy and delete the file without its WAL.
    this.file.truncateWal()
  }

  get counts(): { readonly outcomes: number; readonly waiting: number; readonly dead: number } {
    return this.file
      .statement(
        'select (select count(*) from outcome) as outcomes, (select count(*) from entry) as waiting, (select count(*) from dead) as dead',
      )
      .get() as { outcomes: number; waiting: number; dead: number }
  }

  get contents(): string {
    const { outcomes, waiting, dead } = this.counts
    return `outcomes: ${outcomes}, waiting commands: ${waiting}, dead letters: ${dead}`
  }

  /** The digests keep their 0.1.0 format, because the inputs are no longer stored (`isSameInput` in std/json/json-digest.ts). */
  outcomes(): Generator<StoredOutcome[]> {
    return this.#pages(`${selectOutcomes} order by n`, (row: WithChecksum<StoredOutcome>) => this.#outcomeOf(row), 'body')
  }

  /** Yields the parked commands, or else the other waiting ones. Of several commands with one id, only the first is included. */
  commands(parked: boolean): Generator<Entry[]> {
    return this.#pages(
      `select ${commandColumns}, crc from entry where ${isParked} = ${Number(parked)}
       and position in (select min(position) from entry group by id) order by position`,
      ({ crc, ...row }: WithChecksum<CommandRow>): Entry => {
        if (crc32(row.input) !== crc) throw corruptFileError(this.file, `the command at position ${row.position} has a wrong checksum`)
        return { ...this.#commandOf(row), suspect: false }
      },
      'input',
    )
  }

  /**
   * Returns the keys that have parked commands or are blocked by a dead letter. A key with parked commands but no row
   * in the `blocked` table was already being unblocked, so it gets `retryAt` 0 (due immediately).
   */
  blockedKeys(): Omit<BlockedKey, 'parked'>[] {
    return this.file
      .statement(
        `select key, cast(retry_at as integer) as retryAt from blocked
         where retry_at is null or exists (select 1 from entry where parked = 1 and key = blocked.key)
         union all select distinct key, 0 from entry where parked = 1 and key not in (select key from blocked)`,
      )
      .all() as Omit<BlockedKey, 'parked'>[]
  }

  deadLetters(): Generator<DeadLetter[]> {
    return this.#pages(
      `${selectDeadLetters} order by position`,
      ({ code, message, diedAt, blocks, ...row }: DeadLetterRow) => ({
        ...this.#commandOf(row),
        code,
        message,
        diedAt,
        blocks: blocks === 1,
      }),
      'input',
    )
  }

  events(): Generator<StoredEvent[]> {
    return this.#pages('select topic, key, id, headers, body, at from event order by n', (row: StoredEvent) => ({ ...row }), 'body')
  }

  /** This log is named 'journal', because the gids refer to it by that name. To change it, the file must be open for writing. */
  get decisions(): DecisionLog {
    return decisionLogOf('journal', this.file, 'decision')
  }

  close(): void {
    this.file.close()
  }

  #outcomeOf({ crc, ...outcome }: WithChecksum<StoredOutcome>): StoredOutcome {
    if (crc32(outcome.body) !== crc) throw corruptFileError(this.file, `the outcome of ${outcome.id} has a wrong checksum`)
    return outcome
  }

  #commandOf(row: CommandRow): Omit<Entry, 'suspect'> {
    try {
      return { ...row, caller: '', digest: digestOfJson(JSON.parse(row.input)), kills: 0 }
    } catch {
      throw corruptFileError(this.file, `the input at position ${row.position} is not valid JSON`)
    }
  }

  /** The size of an item, which limits a page, is the length of its `sizeField`. */
  *#pages<Row, SizeField extends string, Item extends Record<SizeField, string>>(
    select: string,
    itemOf: (row: Row) => Item,
    sizeField: SizeField,
  ): Generator<Item[]> {
    let [page, characters] = [[] as Item[], 0]
    for (const row of this.file.statement(select).iterate() as Iterable<Row>) {
      const item = itemOf(row)
      page.push(item)
      characters += item[sizeField].length
      if (page.length < pageRowsMax && characters < pageCharactersMax) continue
      yield page
      ;[page, characters] = [[], 0]
    }
    if (page.length > 0) yield page
  }
}
