/**
 * A saga log in a SQLite file, for the processes of one machine. The file must not be on a network file system.
 *
 * Calls are committed in groups, with synchronous=FULL, so an acknowledged write survives a power failure.
 *
 * The log can use a separate file, or the file of one of the app's databases. In the second case, the app's commands
 * can start runs as part of their own commit (`enqueueSaga`).
 */
import type { StatementSync } from 'node:sqlite'
import { checkNames, checkInteger } from '../../../../std/options/bounds.ts'
import { HeadraceError } from '../../../../std/errors/errors.ts'
import { Lifetime } from '../../../../std/async/lifetime.ts'
import {
  type ClaimRequest,
  type ListRequest,
  newRunRow,
  type NewRun,
  type OwnerHeartbeat,
  type RunCensus,
  parseRunCountRow,
  type RunWrite,
  type SagaLog,
  type StoredRun,
  parseRunRow,
} from '../log-contract.ts'
import { checkFile, fileLocation } from '../../../../connections/sqlite/file.ts'
import { GroupCommit } from '../../../../connections/sqlite/group-commit.ts'
import { SqliteWriter } from '../../../../connections/sqlite/writer.ts'
import { stepsSetUp } from '../../../../connections/sqlite/migration-steps.ts'
import { sagaTables } from '../../../../connections/user-tables/saga-log.ts'
import { scriptsOf } from '../../../../connections/migration-scripts.ts'

export interface SqliteSagaLogOptions {
  /** The path of the SQLite file. The file is created if it is missing, but its directory must exist. */
  readonly file: string
  /** How long a call is retried while other connections are writing to the file, in milliseconds. Default: 5000. */
  readonly timeoutMs?: number | undefined
  /** The maximum number of calls that may wait to write to the file. Further calls fail with 'overloaded'. Default: 10000. */
  readonly callsMax?: number | undefined
}

const cacheKiB = 8 * 1024
const groupCallsMax = 256

/**
 * The SQL that creates the tables of a saga log in SQLite. It is safe to run more than once. You can also use it in the
 * `schema` of a database whose commands start sagas.
 */
export const sqliteSagaSql = scriptsOf(sagaTables).sqlite

const statements = {
  start: `insert into saga_run (id, name, gid, input, status, owner, epoch, records, error, started_at, changed_at)
    values (?, ?, ?, ?, 'running', ?, ?, 0, null, ?, ?) on conflict (id) do nothing`,
  run: 'select * from saga_run where id = ?',
  runs: 'select * from saga_run where id in (select value from json_each(?))',
  records: 'select body from saga_record where id = ? order by seq',
  claimable: `select * from saga_run where status = 'running' and owner in (select value from json_each(?)) and name in (select value from json_each(?))
    order by changed_at, id limit ?`,
  claim: 'update saga_run set owner = ?, epoch = epoch + 1, changed_at = ? where id = ? returning *',
  // A single statement checks the epoch and updates the run. If no row matches, the caller is not allowed to write to the run.
  advance: `update saga_run set records = records + ?4, status = ?5, owner = iif(?5 = 'running', owner, ''), error = ?6, changed_at = ?7
    where id = ?1 and epoch = ?2 and records = ?3 and status = 'running'`,
  record: 'insert into saga_record (id, seq, body) values (?, ?, ?)',
  redrive: `update saga_run set status = 'running', owner = '', epoch = epoch + 1, records = records + 1, error = null, changed_at = ?
    where id = ? and status = 'parked' returning records`,
  list: `select * from saga_run where id > ?1 and (?2 = '' or status = ?2) and (?3 = '' or name in (select value from json_each(?3)))
    order by id limit ?4`,
  census: `select name, status, count(*) as count, min(started_at) as oldest from saga_run
    where status in ('running', 'parked') and (?1 = '' or name in (select value from json_each(?1))) group by name, status`,
  beat: 'insert into saga_owner (owner, beats) values (?, 1) on conflict (owner) do update set beats = beats + 1',
  owners: `select owner, beats from saga_owner union all
    select distinct owner, 0 from saga_run where status = 'running' and owner <> '' and owner not in (select owner from saga_owner)`,
  releaseRuns: "update saga_run set owner = '' where status = 'running' and owner = ?",
  deleteOwner: 'delete from saga_owner where owner = ?',
  expired: `select id from saga_run where status in ('completed', 'undone') and changed_at < ?1
    and (?3 = '' or name in (select value from json_each(?3))) limit ?2`,
  deleteRun: 'delete from saga_run where id = ?',
  deleteRecords: 'delete from saga_record where id = ?',
} as const

type Statements = { readonly [K in keyof typeof statements]: StatementSync }

/**
 * Opens a saga log in a SQLite file.
 *
 * ```ts
 * const log = sqliteSagaLog({ file: './data/sagas.sqlite' })
 * await using orchestrator = createOrchestrator({ deployment: 'shop', log, runs: [checkout] })
 * await orchestrator.start(checkout, 'order-1', { sku: 'tea', buyer: 'ann' })
 * ```
 *
 * Throws 'option-invalid', or any error from opening the file.
 */
export function sqliteSagaLog(options: SqliteSagaLogOptions): SagaLog {
  checkNames('sqliteSagaLog', options, ['file', 'timeoutMs', 'callsMax'])
  return new SqliteLog(options)
}

class SqliteLog implements SagaLog {
  readonly engine = 'sqlite'
  readonly location: string
  readonly #path: string
  readonly #callsMax: number
  readonly #file: SqliteWriter
  readonly #groupCommit: GroupCommit
  readonly #sql: Statements
  readonly #lifetime = new Lifetime(closedError)

  constructor(options: SqliteSagaLogOptions) {
    const { file, timeoutMs = 5_000, callsMax = 10_000 } = options
    checkFile(file)
    checkInteger('timeoutMs', timeoutMs, 10, 600_000)
    checkInteger('callsMax', callsMax, 1, 1_000_000)
    this.#path = file
    this.location = fileLocation(file)
    this.#callsMax = callsMax
    // The writer outlives `close()`, because the calls that were already accepted must still be written.
    this.#file = new SqliteWriter('sagas', file, { synchronous: 'full', cacheKiB, setUp: stepsSetUp(sagaTables.sqlite, file) })
    this.#groupCommit = new GroupCommit(this.#file, { groupCallsMax, timeoutMs })
    this.#sql = this.#file.prepare(statements)
  }

  start(run: NewRun): Promise<{ readonly created: boolean; readonly run: StoredRun }> {
    return this.#write(() => {
      const { id, name, gid, input, owner, epoch, started_at, changed_at } = newRunRow(run, Date.now())
      const { changes } = this.#sql.start.run(id, name, gid, input, owner, epoch, started_at, changed_at)
      return { created: Number(changes) === 1, run: parseRunRow(this.#sql.run.get(id) as object as Record<string, unknown>) }
    })
  }

  claim({ owner, from, names, limit, except = [] }: ClaimRequest): Promise<StoredRun[]> {
    return this.#write(() => {
      const claimable = this.#sql.claimable.all(JSON.stringify(from), JSON.stringify(names), limit + except.length) as { id: string }[]
      const excluded = new Set(except)
      const wanted = claimable.filter(({ id }) => !excluded.has(id)).slice(0, limit)
      return wanted.map(({ id }) => parseRunRow(this.#sql.claim.get(owner, Date.now(), id) as Record<string, unknown>))
    })
  }

  append({ id, epoch, after, records, end }: RunWrite): Promise<void> {
    return this.#write(() => {
      const { status, error } = end ?? { status: 'running', error: null }
      const { changes } = this.#sql.advance.run(id, epoch, after, records.length, status, error, Date.now())
      if (Number(changes) === 0) throw new HeadraceError('saga-taken', `The run '${id}' no longer belongs to the owner of epoch ${epoch}.`)
      for (const [index, body] of records.entries()) this.#sql.record.run(id, after + 1 + index, body)
    })
  }

  async read(ids: readonly string[]): Promise<StoredRun[]> {
    return this.#read(() => this.#sql.runs.all(JSON.stringify(ids)).map((row) => parseRunRow(row as Record<string, unknown>)))
  }

  async records(id: string): Promise<string[]> {
    return this.#read(() => this.#sql.records.all(id).map((row) => (row as { body: string }).body))
  }

  async list({ status, names, after = '', limit }: ListRequest): Promise<StoredRun[]> {
    return this.#read(() =>
      this.#sql.list
        .all(after, status ?? '', names === undefined ? '' : JSON.stringify(names), limit)
        .map((row) => parseRunRow(row as Record<string, unknown>)),
    )
  }

  async census(names?: readonly string[]): Promise<RunCensus[]> {
    return this.#read(() =>
      this.#sql.census.all(names === undefined ? '' : JSON.stringify(names)).map((row) => parseRunCountRow(row as Record<string, unknown>)),
    )
  }

  redrive(id: string, record: string): Promise<boolean> {
    return this.#write(() => {
      const row = this.#sql.redrive.get(Date.now(), id) as { records: number } | undefined
      if (row === undefined) return false
      this.#sql.record.run(id, row.records, record)
      return true
    })
  }

  beat(owner: string): Promise<OwnerHeartbeat[]> {
    return this.#write(() => {
      this.#sql.beat.run(owner)
      return this.#sql.owners.all() as { owner: string; beats: number }[]
    })
  }

  leave(owner: string): Promise<void> {
    return this.#write(() => {
      this.#sql.releaseRuns.run(owner)
      this.#sql.deleteOwner.run(owner)
    })
  }

  prune(before: number, limit: number, names?: readonly string[]): Promise<number> {
    return this.#write(() => {
      const expired = this.#sql.expired.all(before, limit, names === undefined ? '' : JSON.stringify(names)) as { id: string }[]
      for (const { id } of expired) {
        this.#sql.deleteRecords.run(id)
        this.#sql.deleteRun.run(id)
      }
      return expired.length
    })
  }

  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      await this.#groupCommit.settled()
      this.#file.close()
    })
  }

  #read<T>(run: () => T): T {
    this.#lifetime.throwIfClosed()
    return this.#file.read(run)
  }

  #write<T>(run: () => T): Promise<T> {
    if (this.#lifetime.isClosed) return Promise.reject(closedError())
    const { waiting } = this.#groupCommit
    if (waiting < this.#callsMax) return this.#groupCommit.call(run, true)
    return Promise.reject(
      new HeadraceError('overloaded', `${waiting} calls are waiting for the saga log ${this.#path}; callsMax is ${this.#callsMax}.`),
    )
  }
}

function closedError(): HeadraceError {
  return new HeadraceError('stopping', 'The saga log is closed.')
}
