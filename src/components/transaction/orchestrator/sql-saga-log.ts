/**
 * A saga log in PostgreSQL, MySQL or MariaDB, built on the database methods of a transaction participant.
 *
 * Writes that arrive while a commit is in flight are grouped into the next commit. A few statements lock the rows of
 * their runs, compare the epochs and apply the valid changes, regardless of the number of writes. If the response to a
 * commit is lost, the transaction's commit marker determines the result, so the result of a write is never guessed.
 *
 * The encoding of a PostgreSQL database may lack some characters, so records and errors are stored there with JSON
 * escapes. An input is stored unchanged, because its text is compared. If the database refuses an input,
 * only the start of that run fails.
 */
import { asciiEncoding, completeEncoding, type ServerEncoding, unescapedJson } from '../../../connections/postgres/server-encoding.ts'
import { inaccessibleTablesSql } from '../../../connections/postgres/row-security.ts'
import { refuseRowSecurity } from '../../../connections/postgres/schema.ts'
import type { Database } from '../../../databases/contract.ts'
import { locationOf } from '../../../std/attention-sources.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Participant } from '../../../databases/participant-contract.ts'
import {
  type ClaimRequest,
  type ListRequest,
  newRunRow,
  type NewRun,
  type OwnerHeartbeat,
  ownerTable,
  recordTable,
  type RunCensus,
  parseRunCountRow,
  runIdPattern,
  type RunStatus,
  runTable,
  type RunWrite,
  type SagaLog,
  type StoredRun,
  parseRunRow,
} from './log-contract.ts'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { Coalescer } from '../../../std/async/coalescer.ts'
import { LogTransactions } from './log-transactions.ts'

export interface ParticipantSagaLogOptions {
  /**
   * The timeout of one statement, in milliseconds. It also limits the idle time between two statements of a
   * transaction, but that limit is at least one second. Default: 5000.
   */
  readonly statementTimeoutMs?: number | undefined
  /** The maximum time to wait for the result of a commit whose response was lost, in milliseconds. Default: 5000. */
  readonly settleWaitMs?: number | undefined
  /**
   * The maximum number of writes that can be queued behind the commit in progress. Further writes fail with
   * 'overloaded'. Default: 10000.
   */
  readonly writesMax?: number | undefined
}

const batchMax = 256

/** When a query finds no rows, the log checks whether row-level security hides them. A passed check lasts this long. */
const rowSecurityCheckMs = 60_000
const rowSecuritySql = [inaccessibleTablesSql([runTable, recordTable])]
const rowSecurityTemplate = Object.assign([...rowSecuritySql], { raw: rowSecuritySql })

type Settle = () => void

interface PendingWrite {
  readonly id: string
  /** False for a write that changes no existing run, so that it does not wait for a session that has locked the run's row. */
  readonly locks: boolean
  /** Returns the change to store, or throws to refuse the write. `run` is null if the run does not exist. */
  apply(run: StoredRun | null): Change
  resolve(value: unknown): void
  reject(error: unknown): void
}

interface Change {
  readonly run?: StoredRun
  readonly insert?: NewRun
  readonly records?: readonly string[]
  readonly value?: unknown
}

/**
 * Creates a saga log in the participant's database.
 *
 * ```ts
 * const sagas = postgres('sagas', { url: process.env.SAGAS_URL })
 * const log = participantSagaLog(await sagas.connect())
 * await using orchestrator = createOrchestrator({ deployment: 'shop', log, runs: [checkout] })
 * ```
 *
 * The database must have the tables from `postgresSagaSql` or `mysqlSagaSql`. Closing the log does not close the
 * participant.
 */
export function participantSagaLog(participant: Participant, options: ParticipantSagaLogOptions = {}): SagaLog {
  return new ParticipantLog(participant, options)
}

class ParticipantLog implements SagaLog {
  readonly engine: string
  readonly location: string
  readonly #participant: Participant
  readonly #transactions: LogTransactions
  readonly #writesMax: number
  readonly #encoding: ServerEncoding
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping', 'The saga log is closed.'))
  #writes: PendingWrite[] = []
  readonly #coalescer = new Coalescer(() => this.#writeBatch())
  #claimCount = 0
  /** A `performance.now()` value. */
  #nextRowSecurityCheckAt = 0

  constructor(participant: Participant, options: ParticipantSagaLogOptions) {
    checkNames('participantSagaLog', options, ['statementTimeoutMs', 'settleWaitMs', 'writesMax'])
    const { statementTimeoutMs = 5_000, settleWaitMs = 5_000, writesMax = 10_000 } = options
    checkInteger('statementTimeoutMs', statementTimeoutMs, 1, 3_600_000)
    checkInteger('settleWaitMs', settleWaitMs, 0, 3_600_000)
    checkInteger('writesMax', writesMax, 1, 1_000_000)
    this.engine = participant.engine
    this.location = locationOf(participant)
    this.#participant = participant
    this.#transactions = new LogTransactions(participant, statementTimeoutMs, settleWaitMs)
    this.#writesMax = writesMax
    this.#encoding = participant.engine === 'postgres' ? asciiEncoding : completeEncoding
  }

  start(run: NewRun): Promise<{ readonly created: boolean; readonly run: StoredRun }> {
    return this.#write(run.id, { locks: false }, (known) => {
      if (known !== null) return { value: { created: false, run: known } }
      return { insert: run, value: { created: true, run: parseRunRow(newRunRow(run, Date.now())) } }
    })
  }

  append({ id, epoch, after, records, end }: RunWrite): Promise<void> {
    return this.#write(id, { locks: true }, (run) => {
      if (run === null || run.epoch !== epoch || run.records !== after || run.status !== 'running')
        throw new HeadraceError('saga-taken', `The run '${id}' no longer belongs to the owner of epoch ${epoch}.`)
      return { run: { ...run, records: after + records.length, ...(end === undefined ? {} : { ...end, owner: '' }) }, records }
    })
  }

  redrive(id: string, record: string): Promise<boolean> {
    if (!isValidRunId(id)) return Promise.resolve(false)
    return this.#write(id, { locks: true }, (run) => {
      if (run?.status !== 'parked') return { value: false }
      const next = { ...run, status: 'running' as const, owner: '', epoch: run.epoch + 1, records: run.records + 1, error: null }
      return { run: next, records: [record], value: true }
    })
  }

  async claim({ owner, from, names, limit, except = [] }: ClaimRequest): Promise<StoredRun[]> {
    const known = new Set(except)
    const ids: string[] = []
    // Rotate the first definition. Otherwise a definition with many runs could starve the other definitions.
    const first = this.#claimCount++ % Math.max(1, names.length)
    for (const other of from) {
      for (const name of [...names.slice(first), ...names.slice(0, first)]) {
        const wanted = limit - ids.length
        if (wanted <= 0) break
        const rows = await this.#participant.reader.sql<{ id: string }>`select id from saga_run
          where status = 'running' and owner = ${other} and name = ${name} order by changed_at, id limit ${wanted + known.size}`
        ids.push(
          ...rows
            .map(({ id }) => id)
            .filter((id) => !known.has(id))
            .slice(0, wanted),
        )
      }
    }
    if (ids.length === 0) return []
    return this.#transaction(async (database) => {
      const runs = await lockRuns(database, ids)
      const now = Date.now()
      const claimed = runs
        .filter((run) => run.status === 'running' && from.includes(run.owner) && names.includes(run.name))
        .map((run) => ({ ...run, owner, epoch: run.epoch + 1, changedAt: now }))
      if (claimed.length > 0) {
        await database.updateMany(
          runTable,
          'id',
          claimed.map(({ id, epoch }) => ({ id, owner, epoch, changed_at: now })),
        )
      }
      return claimed
    })
  }

  async read(ids: readonly string[]): Promise<StoredRun[]> {
    const rows = await this.#participant.reader.selectIn(runTable, 'id', ids.filter(isValidRunId))
    if (rows.length === 0 && ids.length > 0) await this.#checkRowSecurity()
    return rows.map(runOf)
  }

  async records(id: string): Promise<string[]> {
    if (!isValidRunId(id)) return []
    const rows = await this.#participant.reader.sql<{ body: string }>`select body from saga_record where id = ${id} order by seq`
    if (rows.length === 0) await this.#checkRowSecurity()
    return rows.map(({ body }) => this.#encoding.decodeJson(body))
  }

  async list({ status, names, after = '', limit }: ListRequest): Promise<StoredRun[]> {
    const { reader } = this.#participant
    const found: StoredRun[] = []
    let from = after
    // Filter by name here instead of in SQL. There are few definitions, and most runs have one of the requested names.
    for (;;) {
      const rows =
        status === undefined
          ? await reader.sql`select * from saga_run where id > ${from} order by id limit ${limit}`
          : await reader.sql`select * from saga_run where id > ${from} and status = ${status} order by id limit ${limit}`
      if (rows.length === 0) await this.#checkRowSecurity()
      const page = rows.map(runOf)
      found.push(...page.filter(({ name }) => names?.includes(name) ?? true))
      if (found.length >= limit || page.length < limit) return found.slice(0, limit)
      from = page.at(-1)?.id ?? from
    }
  }

  async census(names?: readonly string[]): Promise<RunCensus[]> {
    const rows = await this.#participant.reader.sql`select name, status, count(*) as count, min(started_at) as oldest
      from saga_run where status in ('running', 'parked') group by name, status`
    if (rows.length === 0) await this.#checkRowSecurity()
    // Filter here instead of in SQL, because there are only a few names.
    return rows.map(parseRunCountRow).filter(({ name }) => names?.includes(name) ?? true)
  }

  /** Throws 'engine-refused' if row-level security hides the rows from this connection. */
  async #checkRowSecurity(): Promise<void> {
    const { engine, name, reader } = this.#participant
    if (engine !== 'postgres' || performance.now() < this.#nextRowSecurityCheckAt) return
    refuseRowSecurity(`PostgreSQL '${name}'`, (await reader.sql(rowSecurityTemplate))[0]?.['hidden'])
    this.#nextRowSecurityCheckAt = performance.now() + rowSecurityCheckMs
  }

  beat(owner: string): Promise<OwnerHeartbeat[]> {
    return this.#transaction(async (database) => {
      await database.upsertMany(ownerTable, 'owner', [{ owner, beats: 1 }], { add: ['beats'] })
      const ownerRows = await database.sql<{ owner: string; beats: number }>`select owner, beats from saga_owner`
      const working = await database.sql<{ owner: string }>`select distinct owner from saga_run where status = 'running' and owner <> ''`
      const known = ownerRows.map((row) => ({ owner: row.owner, beats: Number(row.beats) }))
      const silent = working.filter((row) => known.every((each) => each.owner !== row.owner))
      return [...known, ...silent.map((row) => ({ owner: row.owner, beats: 0 }))]
    })
  }

  async leave(owner: string): Promise<void> {
    await this.#transaction(async (database) => {
      // With `sql_safe_updates`, MySQL refuses an update without LIMIT if the optimizer prefers to scan the table.
      if (this.engine === 'mysql')
        await database.sql`update saga_run set owner = '' where status = 'running' and owner = ${owner} limit 2147483647`
      else await database.sql`update saga_run set owner = '' where status = 'running' and owner = ${owner}`
      await database.deleteIn(ownerTable, 'owner', [owner])
    })
  }

  async prune(before: number, limit: number, names?: readonly string[]): Promise<number> {
    const ended: RunStatus[] = ['completed', 'undone']
    const expiredIds: string[] = []
    for (const name of names ?? ['']) {
      for (const status of ended) {
        if (expiredIds.length >= limit) break
        const rows = await this.#participant.reader.sql<{ id: string }>`select id from saga_run
          where status = ${status} and owner = '' and changed_at < ${before} and (name = ${name} or ${name} = '')
          order by changed_at limit ${limit - expiredIds.length}`
        expiredIds.push(...rows.map(({ id }) => id))
      }
    }
    if (expiredIds.length === 0) return 0
    return this.#transaction(async (database) => {
      // Check again under the lock. Since the first query, a run may have been pruned, and started again with the same id.
      const stillExpired = (await lockRuns(database, expiredIds))
        .filter(({ name, status, changedAt }) => ended.includes(status) && changedAt < before && (names?.includes(name) ?? true))
        .map(({ id }) => id)
      if (stillExpired.length === 0) return 0
      await database.deleteIn(recordTable, 'id', stillExpired)
      return database.deleteIn(runTable, 'id', stillExpired)
    })
  }

  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      await Promise.all([this.#lifetime.settled(), this.#coalescer.settled()])
      await this.#transactions.deleteMarkers()
    })
  }

  #transaction<T>(run: (database: Database) => Promise<T>): Promise<T> {
    return this.#lifetime.call(() => this.#transactions.run(run))
  }

  #write<T>(id: string, { locks }: Pick<PendingWrite, 'locks'>, apply: (run: StoredRun | null) => Change): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#lifetime.throwIfClosed()
      if (this.#writes.length >= this.#writesMax)
        throw new HeadraceError(
          'overloaded',
          `${this.#writes.length} writes are waiting for the saga log; writesMax is ${this.#writesMax}.`,
        )
      this.#writes.push({ id, locks, apply, resolve: resolve as (value: unknown) => void, reject })
      this.#coalescer.trigger()
    })
  }

  async #writeBatch(): Promise<void> {
    const batch = this.#nextBatch()
    if (batch.length === 0) return
    await this.#commit(batch)
    if (this.#writes.length > 0) this.#coalescer.trigger()
  }

  async #commit(batch: readonly PendingWrite[]): Promise<void> {
    try {
      const settlers = await this.#transactions.run((database) => this.#applyAll(database, batch))
      for (const settle of settlers) settle()
    } catch (error) {
      if (batch.length > 1 && isUntranslatableCharacter(error)) {
        const half = batch.length >> 1
        await this.#commit(batch.slice(0, half))
        return this.#commit(batch.slice(half))
      }
      for (const { reject } of batch) reject(error)
      // Also reject the queued writes, so that `close()` does not wait for each remaining group to fail in turn.
      if (this.#lifetime.isClosed) for (const { reject } of this.#writes.splice(0)) reject(error)
    }
  }

  /** A batch contains at most one write per run, because each write must see the effect of the run's previous write. */
  #nextBatch(): PendingWrite[] {
    const ids = new Set<string>()
    const batch: PendingWrite[] = []
    const deferredWrites: PendingWrite[] = []
    for (const write of this.#writes) {
      if (batch.length >= batchMax || ids.has(write.id)) deferredWrites.push(write)
      else batch.push(write)
      ids.add(write.id)
    }
    this.#writes = deferredWrites
    return batch
  }

  async #applyAll(database: Database, batch: readonly PendingWrite[]): Promise<Settle[]> {
    const now = Date.now()
    const runs = await loadRuns(database, batch)
    const inserts: NewRun[] = []
    const updates: StoredRun[] = []
    const records: { id: string; seq: number; body: string }[] = []
    const settlers = batch.map(({ id, apply, resolve, reject }): Settle => {
      try {
        const { run, insert, records: added = [], value } = apply(runs.get(id) ?? null)
        if (insert !== undefined) inserts.push(insert)
        if (run !== undefined) {
          updates.push(run)
          for (const [index, body] of added.entries())
            records.push({ id, seq: run.records - added.length + 1 + index, body: this.#encoding.encodeJson(body) })
        }
        return () => resolve(value)
      } catch (error) {
        return () => reject(error)
      }
    })
    if (inserts.length > 0) {
      const inserted = await database.insertMany(
        runTable,
        inserts.map((run) => newRunRow(run, now)),
        { onConflict: 'ignore' },
      )
      if (inserted !== inserts.length)
        throw new HeadraceError('sql-conflict', 'Another process started one of these runs at the same time.')
    }
    if (updates.length > 0) {
      await database.updateMany(
        runTable,
        'id',
        updates.map(({ id, status, owner, epoch, records: count, error }) => ({
          id,
          status,
          owner,
          epoch,
          records: count,
          error: error === null ? null : this.#encoding.encodeJson(error),
          changed_at: now,
        })),
      )
    }
    if (records.length > 0) await database.insertMany(recordTable, records)
    return settlers
  }
}

function runOf(row: Readonly<Record<string, unknown>>): StoredRun {
  const run = parseRunRow(row)
  return run.error === null ? run : { ...run, error: unescapedJson(run.error) }
}

const isUntranslatableCharacter = (error: unknown): boolean => HeadraceError.is(error) && error.details?.['sqlState'] === '22P05'

/** The server may refuse to compare an invalid id with the id column, which would fail a statement that others share. */
const isValidRunId = (id: string): boolean => runIdPattern.test(id)

/** A run that has no row yet is not locked. If two processes start it concurrently, their inserts conflict anyway. */
async function loadRuns(database: Database, writes: readonly PendingWrite[]): Promise<Map<string, StoredRun>> {
  const ids = writes.map(({ id }) => id)
  const rows = await database.selectIn<{ id: string }>(runTable, 'id', ids, { columns: ['id'], lock: false })
  const present = new Set(rows.map(({ id }) => id))
  const idsOf = (locks: boolean): string[] => writes.filter((each) => each.locks === locks && present.has(each.id)).map(({ id }) => id)
  const read = (await database.selectIn(runTable, 'id', idsOf(false), { lock: false })).map(runOf)
  return new Map([...read, ...(await lockRuns(database, idsOf(true)))].map((run) => [run.id, run]))
}

/** The rows are locked in the order of their ids, so that two transactions cannot deadlock. */
async function lockRuns(database: Database, ids: readonly string[]): Promise<StoredRun[]> {
  if (ids.length === 0) return []
  const rows = await database.selectIn(runTable, 'id', [...ids].sort(), { lock: true })
  return rows.map(runOf)
}
