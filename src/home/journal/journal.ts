/**
 * `journal.sqlite`, where the first release kept what home keeps now. This reads
 * it in the words of home, and notes in it how far its takeover has come.
 */
import { existsSync, statSync } from 'node:fs'
import { basename, resolve } from 'node:path'
import { crc32 } from 'node:zlib'
import { openDatabase } from '../../connections/sqlite/file.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import type { DecisionLog } from '../../databases/participant-contract.ts'
import { DecisionTable } from '../../databases/sqlite/system-tables/decisions.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { digestOfJson } from '../../std/json/json-digest.ts'
import type { BlockedKey, DeadLetter, Entry, StoredEvent, StoredOutcome } from '../contract.ts'
import { corruptFileError } from '../sqlite/records/checksum.ts'
import { AppFile } from '../sqlite/file.ts'
import { examineWal, isDamaged } from '../sqlite/wal-check.ts'

/** The release opens the first of these alone. */
const formats = { open: 2, closed: 3, taken: 4 } as const
export type JournalState = keyof typeof formats

/** Rows of a page, and its characters: it is read and written in one go. */
const pageRowsMax = 2_048
const pageCharactersMax = 4 * 1024 ** 2
/** So many of the last outcomes tell whose journal it is. */
const lastOutcomes = 1_000

const commandColumns = 'position, key, id, command, tenant, input, accepted_at as acceptedAt, attempts'
type CommandRow = Pick<Entry, 'position' | 'key' | 'id' | 'command' | 'tenant' | 'input' | 'acceptedAt' | 'attempts'>
type DeadLetterRow = CommandRow & Pick<DeadLetter, 'code' | 'message' | 'diedAt'> & { readonly blocks: number }
type WithChecksum<Row> = Row & { readonly crc: number }

const selectOutcomes = 'select id, status, digest, body, position, at, crc from outcome'
const selectDeadLetters = `select ${commandColumns}, code, message, died_at as diedAt, blocks from dead`
/** A command that was given back to its key is parked again when later ones of the key still are: they would pass it. */
const isParked = `(parked = 1 or exists (
  select 1 from entry as later where later.parked = 1 and later.key = entry.key and later.position > entry.position))`

export class Journal {
  readonly file: AppFile
  /** Databases on servers know the app by it, so home keeps it. */
  readonly identity: string
  readonly epoch: number
  /** The highest position that was given out. */
  readonly position: number
  readonly lastBatch: number
  /** The queue that commands came from. */
  readonly queue: string | null
  readonly state: JournalState

  /** The journal of a data directory, to read; null when there is none. Throws 'data-corrupt' and 'data-version'. */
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
      // An app of today may have a database of this name.
      const tables = file.run("select 1 from sqlite_master where name in ('meta', 'entry', 'outcome', 'redo', 'entry_parked')").all()
      if (isDamaged(log))
        throw corruptFileError(options, `its WAL ${path}-wal is corrupt, with ${log.commitsBehind} commits after the damage`)
      if (tables.length === 5) return new Journal(file)
      file.close()
      return null
    } catch (error) {
      file.close()
      throw sqliteError(name, error)
    }
  }

  private constructor(file: AppFile) {
    const rows = file.run('select name, value from meta').all() as { name: string; value: string | number }[]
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

  /** The names of the SQLite files that it has written, by the names of their databases. */
  get files(): Map<string, string> {
    const rows = this.file.run('select name, path from file').all() as { name: string; path: string }[]
    return new Map(rows.map(({ name, path }) => [name, basename(path)]))
  }

  /** Whether one of these commands waits, is dead, or was among the last ones. */
  hasAnyOf(commands: readonly string[]): boolean {
    const sent = this.file.run(
      `select substr(id, 1, instr(id, '/') - 1) as name from (select id from outcome order by n desc limit ${lastOutcomes})
       union select command from dead union select command from entry`,
    )
    return (sent.all() as { name: string }[]).some(({ name }) => commands.includes(name))
  }

  /** Throws 'data-corrupt' when its pages do not hold together. */
  check(): void {
    const { quick_check: finding } = this.file.run('pragma quick_check(1)').get() as { quick_check: string }
    if (finding !== 'ok') throw corruptFileError(this.file, finding)
  }

  /** The file must be open to write. `done`: databases that have their home, and that the journal knows no more. */
  async setState(state: JournalState, done: readonly { readonly name: string }[] = []): Promise<void> {
    await this.#write(() => {
      this.file.run("update meta set value = ? where name = 'format'").run(formats[state])
      for (const { name } of done) this.file.run('delete from file where name = ?').run(name)
    })
    // People copy and delete the file without its log.
    this.file.truncateWal()
  }

  get counts(): { readonly outcomes: number; readonly waiting: number; readonly dead: number } {
    return this.file
      .run(
        'select (select count(*) from outcome) as outcomes, (select count(*) from entry) as waiting, (select count(*) from dead) as dead',
      )
      .get() as { outcomes: number; waiting: number; dead: number }
  }

  /** For people. */
  get contents(): string {
    const { outcomes, waiting, dead } = this.counts
    return `outcomes: ${outcomes}, waiting commands: ${waiting}, dead letters: ${dead}`
  }

  /** Their digests stay those of the release, since their inputs are gone: see `isSameInput` of std/json/json-digest.ts. */
  outcomes(): Generator<StoredOutcome[]> {
    return this.#pages(`${selectOutcomes} order by n`, (row: WithChecksum<StoredOutcome>) => this.#outcomeOf(row), 'body')
  }

  /** The commands that wait for their key, or the others. Of several under one id the first counts. */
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

  /** Keys with parked commands, or with a dead letter in front. One without a row was going on: its time has come. */
  blockedKeys(): Omit<BlockedKey, 'parked'>[] {
    return this.file
      .run(
        `select key, cast(retry_at as integer) as retryAt from blocked
         where retry_at is null or exists (select 1 from entry where parked = 1 and key = blocked.key)
         union all select distinct key, 0 from entry where parked = 1 and key not in (select key from blocked)`,
      )
      .all() as Omit<BlockedKey, 'parked'>[]
  }

  deadLetters(after = 0, limit = -1): Generator<DeadLetter[]> {
    return this.#pages(
      `${selectDeadLetters} where position > ${Number(after)} order by position limit ${Number(limit)}`,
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

  /** Reads every outcome: for one question of a person. */
  outcome(id: string): StoredOutcome | null {
    const row = this.file.run(`${selectOutcomes} where id = ?`).get(id) as WithChecksum<StoredOutcome> | undefined
    return row === undefined ? null : this.#outcomeOf(row)
  }

  /** The position of the command that waits under an id. */
  waiting(id: string): number | null {
    return (this.file.run('select min(position) as position from entry where id = ?').get(id) as { position: number | null }).position
  }

  /** Its decisions about databases on servers, under the name that their gids carry. To decide or forget, the file must be open to write. */
  get decisions(): DecisionLog {
    const table = new DecisionTable(this.file, 'decision')
    return {
      name: 'journal',
      decision: async (gid) => table.find(gid),
      decisions: async (prefix, limit) => table.list(prefix, limit),
      decideAbort: (gid, participants) =>
        this.#write(() => {
          const found = table.find(gid)
          const decision = found ?? { gid, verdict: 'abort', participants, decidedAt: Date.now() }
          if (found === null) table.insert(decision)
          return decision
        }),
      forget: (gids) => this.#write(() => table.forget(gids)),
    }
  }

  close(): void {
    this.file.close()
  }

  /** Recovery makes several calls at once. */
  async #write<T>(action: () => T): Promise<T> {
    return this.file.writeSync(action)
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

  /** `sizeField`: the field that the size of an item goes by. */
  *#pages<Row, SizeField extends string, Item extends Record<SizeField, string>>(
    select: string,
    itemOf: (row: Row) => Item,
    sizeField: SizeField,
  ): Generator<Item[]> {
    let [page, characters] = [[] as Item[], 0]
    for (const row of this.file.run(select).iterate() as Iterable<Row>) {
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
