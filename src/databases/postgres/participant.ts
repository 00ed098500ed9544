/**
 * Lets a PostgreSQL database take part in transactions across several databases, using PREPARE TRANSACTION.
 *
 * `branch.ts` runs transactions, `query-reader.ts` runs reads, and `prepared-branches.ts` commits or rolls back
 * prepared branches. This file handles the commit decisions, and the epochs that fence off previous owners.
 *
 * https://www.postgresql.org/docs/current/sql-prepare-transaction.html
 */
import type { ReadDatabase, Row } from '../contract.ts'
import { redactUrl } from '../../connections/url.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type {
  BranchEnd,
  BranchStart,
  Decision,
  Finding,
  LockedResource,
  LockHolder,
  Participant,
  PartitionEpoch,
  PreparedBranch,
  ServerConnectionLimit,
} from '../participant-contract.ts'
import { checkInteger } from '../../std/options/bounds.ts'
import { abortError } from '../sql/abort-error.ts'
import { migrationMsMax, retryWhileLocked } from '../sql/migration-lock-retry.ts'
import { checkGid, decisionColumns, decisionOf, epochOutdatedError, type Exchange } from '../sql/system-tables.ts'
import { PostgresBranch } from './branch.ts'
import { TableMetadataCache } from './catalog/table-metadata-cache.ts'
import { checkPostgres } from './configuration-checks.ts'
import { type PostgresConnection, deadlineGraceMs } from '../../connections/postgres/connection.ts'
import { readConnectionLimits } from './connection-limits.ts'
import type { Connections } from './connections.ts'
import { terminateOlderSessions, lockIdOf } from './epoch-locks.ts'
import { engineFindings, hasCitusColumn } from './engine-checks.ts'
import { findLockHolders } from './lock-holders.ts'
import { noResult, type PipelineStatement, type Result } from '../../connections/postgres/pipeline.ts'
import type { ResolvedOptions } from './options.ts'
import { moveTables, type Run } from '../../connections/postgres/move-tables.ts'
import { moveSharedTables, type SharedTables } from '../../connections/postgres/queue-and-lock-schema.ts'
import { checkSchemaName } from '../../connections/postgres/schema.ts'
import { movableSystemTables } from './system-tables/move.ts'
import { SystemSchema } from './system-tables/system-schema.ts'
import {
  insertDecisionIfAbsentSql,
  exchangePart,
  lockEpochsParts,
  uncachedPart,
  cachedPart,
  raiseEpochsPart,
  selectMarked,
  selectMarkers,
} from './system-tables/statements.ts'
import { arrayOf } from './methods/values.ts'
import { PreparedBranches } from './prepared-branches.ts'
import type { SnapshotSource } from '../snapshot-contract.ts'
import { readerOf } from '../sql/database-method-calls.ts'
import { postgresReader } from './query-reader.ts'
import { type Setting, sharedSessionSettings } from './scopes/restore-settings.ts'
import { TriggerSummary } from './scopes/trigger-summary.ts'
import { upgradeProblem, upgradeRemedy } from './system-tables/upgrade.ts'
import { DatabaseMethods } from './methods/database-methods.ts'
import {
  homeStepsProblem,
  homeStepsRemedy,
  migrationLockSql,
  type MigrationOptions,
  type MigrationAdditions,
  migrationSql,
  partitionScript,
  systemTables,
  systemTablesFor,
  stepsScript,
  upgradeScript,
} from './system-tables/tables.ts'
import { lastVersion, versionRefusal } from '../../connections/migration-steps.ts'

const timeoutMsMax = 3_600_000
/** A shorter statement timeout is set only for a single transaction, and not on the session. */
const sessionTimeoutMsMin = 2_000
/** This wait for a table lock is well below the default timeout of a handler. */
const migrationLockWaitMs = 200
const deleteBatchMax = 1_000
const lookupsMax = 3
/** The connections of a small pool that `lookup` leaves to a batch and to the heartbeats of a node. */
const keptFromLookups = 2

export class PostgresParticipant implements Participant {
  readonly name: string
  readonly engine = 'postgres'
  readonly canDecide = true
  readonly reader: ReadDatabase
  readonly snapshots: SnapshotSource
  readonly openReadScope: () => ReadDatabase
  /** Callers of `acquireConnection` must pass their statements on Headrace's tables through this object. */
  readonly systemSchema: SystemSchema
  readonly #options: ResolvedOptions & MigrationOptions
  readonly #branches: Connections
  readonly #lookups: Connections
  readonly #readers: Connections | null
  readonly #catalogConnections: Connections | null
  readonly #catalog = new TableMetadataCache()
  readonly #triggers = new TriggerSummary()
  readonly #methods: DatabaseMethods
  readonly #prepared: PreparedBranches
  readonly #callDeadlineMs: number
  #preparedMax: number | null = null
  #isVerified = false

  /** The role is part of the location, because the search path may depend on it. A pool of the user has no known location. */
  get location(): string | undefined {
    const url = this.#options.settings?.().connectionString
    return url === undefined ? undefined : redactUrl(url, '')
  }

  /** `readers` provides the read-only connections. It is null if the user supplied the pool. See also `BranchContext`. */
  constructor(
    name: string,
    options: ResolvedOptions & MigrationOptions,
    branches: Connections,
    readers: Connections | null,
    catalogConnections: Connections | null,
  ) {
    this.name = name
    this.#options = options
    this.#branches = branches
    const kept = keptFromLookups + (catalogConnections?.pool.options.budget === undefined ? 0 : 1)
    this.#lookups = branches.limitedTo(Math.max(1, Math.min(lookupsMax, branches.pool.max - kept)))
    this.#readers = readers
    this.#catalogConnections = catalogConnections
    this.#callDeadlineMs = options.statementTimeoutMs + deadlineGraceMs
    this.systemSchema = new SystemSchema(name, options.headraceSchema, this.#callDeadlineMs, options.app)
    this.#methods = new DatabaseMethods(name)
    this.#prepared = new PreparedBranches({
      name,
      deadlineMs: this.#callDeadlineMs,
      systemSchema: this.systemSchema,
      withConnection: (run) => this.#withConnection(run),
      queryRows: (text, values) => this.#queryRows(text, values),
      runDurably: (connection, text) => this.#runDurably(connection, text),
    })
    const { reader, snapshots } = postgresReader({
      name,
      connections: readers ?? branches,
      catalog: this.#catalog,
      methods: this.#methods,
      statementTimeoutMs: options.statementTimeoutMs,
    })
    this.reader = reader
    this.openReadScope = () => readerOf(snapshots.openScope())
    this.snapshots = snapshots
  }

  /** Assumed to be true before the first connection. If that is wrong, `prepare` reports an error. */
  get canPrepare(): boolean {
    return this.#preparedMax !== 0
  }

  async begin(start: BranchStart): Promise<PostgresBranch> {
    checkGid(start.gid)
    checkInteger('statementTimeoutMs', start.statementTimeoutMs, 1, timeoutMsMax)
    if (start.idleMsMax !== undefined) checkInteger('idleMsMax', start.idleMsMax, 1, timeoutMsMax)
    throwIfAborted(this.name, start.signal)
    for (const { partition, epoch } of start.epochs ?? []) {
      checkInteger('partition', partition, 0, 2_147_483_647)
      checkInteger('epoch', epoch, 0, Number.MAX_SAFE_INTEGER)
    }
    const connection = await this.#branches.acquireForBranch(start.signal)
    this.#preparedMax = connection.serverInfo.preparedMax
    const isShared = !this.#branches.pool.isOwn || connection.serverInfo.pooled
    let sharedSettings: readonly Setting[] = []
    try {
      if (isShared) sharedSettings = await sharedSessionSettings(connection, this.#callDeadlineMs)
      if (!this.#isVerified || !this.systemSchema.isResolved) await this.#verifyVersion(connection)
      if (this.systemSchema.isFirstLayout) await this.#upgrade(connection)
      // The signal may have been aborted during the calls above.
      throwIfAborted(this.name, start.signal)
    } catch (error) {
      connection.release()
      throw this.systemSchema.mapError(error)
    }
    const { isolation, idleTimeoutMs, lockTimeoutMs } = this.#options
    // A timeout for the whole session must also be long enough for calls such as COMMIT PREPARED.
    const setsSessionTimeouts = !isShared && start.statementTimeoutMs >= Math.max(sessionTimeoutMsMin, 2 * lockTimeoutMs)
    return PostgresBranch.begin({
      name: this.name,
      connection,
      systemSchema: this.systemSchema,
      catalog: this.#catalog,
      methods: this.#methods,
      start,
      isolation,
      idleTimeoutMs: Math.min(idleTimeoutMs, start.idleMsMax ?? idleTimeoutMs),
      setsSessionTimeouts,
      isShared,
      sharedSettings,
      triggers: this.#triggers,
      catalogConnections: this.#catalogConnections,
      beforePrepare: () => {
        this.#branches.reserve()
        this.#prepared.markPreparedHere(start.gid)
      },
    })
  }

  /** Reads committed data outside of any transaction, such as the state of a home in this database. */
  query(parts: readonly PipelineStatement[]): Promise<readonly Result[]> {
    return this.#read(parts, () => this.#branches.acquire())
  }

  /** Like `query`, for reads whose number nobody controls. They wait for each other, and leave the rest of the pool free. */
  lookup(parts: readonly PipelineStatement[]): Promise<readonly Result[]> {
    return this.#read(parts, () => this.#lookups.acquireForBranch())
  }

  async #read(parts: readonly PipelineStatement[], acquire: () => Promise<PostgresConnection>): Promise<readonly Result[]> {
    const read = (connection: PostgresConnection) => connection.read(this.systemSchema.qualifyParts(parts), 'call', this.#callDeadlineMs)
    return (await this.#withConnection(read, acquire)) ?? this.#read(parts, acquire)
  }

  /**
   * With such a small `work_mem`, the server spills the series to a temporary file. This needs no privilege and leaves
   * no data.
   */
  async checkRoom(): Promise<void> {
    const text = "select count(*) from generate_series(length(set_config('work_mem', '64kB', true)), 80000)"
    await this.query([cachedPart(text)])
  }

  /** For long-term use. The caller has the server session to itself, unless the connection goes through a pooler. */
  acquireConnection(): Promise<PostgresConnection> {
    return this.#branches.acquire()
  }

  doubt(): () => void {
    this.#readers?.pool.markSuspect()
    this.#catalogConnections?.pool.markSuspect()
    return this.#branches.pool.markSuspect()
  }

  commitPrepared(gid: string): Promise<void> {
    return this.#prepared.commit(gid)
  }

  rollbackPrepared(gid: string): Promise<void> {
    return this.#prepared.rollback(gid)
  }

  async prepared(prefix: string): Promise<PreparedBranch[]> {
    const found = await this.#prepared.list(prefix)
    // Reserve a connection for recovery. After a crash, every new branch may be waiting for a row that an in-doubt transaction
    // has locked. None of these branches would reach the prepare step, which normally makes the reservation.
    if (found.length > 0) this.#branches.reserve()
    return found
  }

  marker(gid: string): Promise<BranchEnd | null> {
    return this.#prepared.marker(gid)
  }

  async marked(gids: readonly string[]): Promise<string[]> {
    if (gids.length === 0) return []
    return (await this.#queryRows(selectMarked, [arrayOf(gids, 'gid'), this.name])).map(({ gid }) => String(gid))
  }

  async markers(prefix: string, limit: number): Promise<string[]> {
    return (await this.#queryRows(selectMarkers, [prefix, this.name, String(limit)])).map(({ gid }) => String(gid))
  }

  settle(gid: string): Promise<BranchEnd> {
    return this.#prepared.settle(gid)
  }

  async decision(gid: string): Promise<Decision | null> {
    const [row] = await this.#queryRows(`${selectDecision} where gid = $1`, [gid])
    return row === undefined ? null : decisionOf(row)
  }

  async decideAbort(gid: string, participants: readonly string[]): Promise<Decision> {
    checkGid(gid)
    return this.#withConnection(async (connection) => {
      const decision: Decision = { gid, verdict: 'abort', participants, decidedAt: Date.now() }
      const results = await this.#runDurably(connection, insertDecisionIfAbsentSql(decision))
      const row = results.at(-1)?.rows[0]
      if (row !== undefined) return decisionOf(row)
      throw new HeadraceError('sql-busy', `The decision on '${gid}' in PostgreSQL '${this.name}' was dropped meanwhile. Try again.`)
    })
  }

  async decisions(prefix: string, limit: number): Promise<Decision[]> {
    // The range condition lets the server use the primary key. '~' sorts after every character that a gid can contain.
    const text = `${selectDecision} where gid >= $1 and gid < $1 || '~' order by decided_at, gid limit $2`
    return (await this.#queryRows(text, [prefix, String(limit)])).map(decisionOf)
  }

  async forget(gids: readonly string[]): Promise<void> {
    if (gids.length === 0) return
    await this.#withConnection(async (connection) => {
      for (let from = 0; from < gids.length; from += deleteBatchMax) {
        await connection.query(
          this.systemSchema.qualifySql(`with forgotten as (delete from headrace.headrace_decision where gid = any($1::text[]))
delete from headrace.headrace_branch where gid = any($1::text[]) and participant = $2`),
          [gids.slice(from, from + deleteBatchMax), this.name],
          'call',
          this.#callDeadlineMs,
        )
      }
    })
  }

  async exchange(change: Exchange): Promise<boolean> {
    const parts = [exchangePart(change, this.name)]
    const [result] = await this.#withConnection((connection) =>
      connection.sendPipeline(this.systemSchema.qualifyParts(parts), 'call', this.#callDeadlineMs),
    )
    return result?.rows[0]?.['whole'] === true
  }

  /**
   * Sessions of earlier epochs may still hold row locks. If the server denies this for another role's sessions, they
   * are left to their own timeouts.
   */
  async terminateOlderSessions(lock: number, epoch: number): Promise<void> {
    try {
      await this.query([terminateOlderSessions(lock, epoch)])
    } catch (error) {
      if (!HeadraceError.is(error) || error.details?.['sqlState'] !== '42501') throw error
    }
  }

  terminateOlderOwners({ deployment, epoch }: PartitionEpoch): Promise<void> {
    return this.terminateOlderSessions(lockIdOf(deployment), epoch)
  }

  async raiseEpochs(epochs: readonly PartitionEpoch[], olderAreDead = false): Promise<void> {
    const [first] = epochs
    if (first === undefined) return
    if (olderAreDead) for (const epoch of epochs) await this.terminateOlderOwners(epoch)
    const { idleTimeoutMs, lockTimeoutMs, statementTimeoutMs } = this.#options
    // Send the whole transaction in one message, so that a lost connection cannot leave an open transaction on the server.
    const parts = [
      uncachedPart('begin isolation level read committed'),
      cachedPart(`set local lock_timeout = ${lockTimeoutMs}`),
      cachedPart(`set local statement_timeout = ${statementTimeoutMs}`),
      cachedPart(`set local idle_in_transaction_session_timeout = ${idleTimeoutMs}`),
      cachedPart('set local synchronous_commit = on'),
      raiseEpochsPart(epochs),
      cachedPart('commit'),
    ]
    await this.#withConnection(async (connection) => {
      const results = await connection
        .sendPipeline(this.systemSchema.qualifyParts(parts), 'call', this.#callDeadlineMs)
        .catch(async (error: unknown) => {
          await connection.rollBack(this.#callDeadlineMs)
          throw error
        })
      if (results.at(-2)?.rowCount === epochs.length) return
      const [stored] = await connection.sendPipeline(this.systemSchema.qualifyParts(lockEpochsParts([first])), 'call', this.#callDeadlineMs)
      const highest = Number(stored?.rows[0]?.['epoch'])
      throw epochOutdatedError(`PostgreSQL '${this.name}'`, first, highest > first.epoch ? highest : undefined)
    })
  }

  migration(additions: MigrationAdditions = {}): string {
    return migrationSql({ ...this.#options, ...additions })
  }

  async migrate(): Promise<void> {
    const script = migrationSql({ ...this.#options, headraceSchema: this.systemSchema.configuredName }, migrationLockWaitMs)
    await this.#runMigration((connection) => connection.script(script, 'call', migrationMsMax))
    this.systemSchema.invalidate()
  }

  async hasPendingSteps(): Promise<boolean> {
    const rows = await this.#queryRows('select value from headrace.headrace_meta', [])
    return rows.every(({ value }) => Number(value) < lastVersion(systemTables))
  }

  /** Does not run the app's schema. Throws 'tables-outdated' if the account lacks the privileges. */
  async applyPendingSteps(maxElapsedMs: number): Promise<void> {
    const script = stepsScript(this.systemSchema.schema, migrationLockWaitMs)
    try {
      await this.#runMigration((connection) => connection.script(script, 'call', migrationMsMax), maxElapsedMs)
    } catch (error) {
      if (!HeadraceError.is(error) || error.details?.['sqlState'] !== '42501') throw error
      throw new HeadraceError('tables-outdated', `PostgreSQL '${this.name}' ${homeStepsProblem} ${homeStepsRemedy}`, { cause: error })
    }
    this.systemSchema.invalidate()
  }

  /** Creates or upgrades the tables of a partition's home. This participant's own tables must exist, and must have been used. */
  migratePartition(schema: string): Promise<void> {
    const script = partitionScript(schema, this.systemSchema.schema, migrationLockWaitMs)
    return this.#runMigration((connection) => connection.script(script, 'call', migrationMsMax))
  }

  /** `sharedTables` are the tables of other components, such as queues and locks, to move in the same transaction. */
  async move(to: string, sharedTables: readonly SharedTables[] = []): Promise<string[]> {
    checkSchemaName('--schema', to)
    const database = `PostgreSQL '${this.name}'`
    const { configuredName } = this.systemSchema
    let messages: string[] = []
    await this.#runMigration(async (connection) => {
      const run: Run = async (text) => (await connection.script(text, 'call', migrationMsMax)).at(-1)?.rows ?? []
      await run(`begin; ${migrationLockSql} set local lock_timeout = ${migrationLockWaitMs}; set local synchronous_commit = on`)
      messages = await moveTables(run, movableSystemTables(this.name, this.#options.app), { to, named: configuredName, database })
      for (const tables of sharedTables) messages.push(...(await moveSharedTables(run, tables, to, database)))
      await run('commit')
    })
    this.systemSchema.invalidate(to)
    return configuredName === undefined || configuredName === to
      ? messages
      : [...messages, `Set headraceSchema to '${to}' before you start the app.`]
  }

  /** Runs a transaction that alters tables, and retries it while other transactions hold locks on those tables. */
  async #runMigration(change: (connection: PostgresConnection) => Promise<unknown>, maxElapsedMs = migrationMsMax): Promise<void> {
    const attempt = async (): Promise<void> => {
      const connection = await this.#branches.acquire()
      this.#preparedMax = connection.serverInfo.preparedMax
      try {
        if (!connection.serverInfo.pooled)
          await connection.applySettings(
            'reset statement_timeout; reset lock_timeout; reset idle_in_transaction_session_timeout',
            this.#callDeadlineMs,
          )
        await change(connection)
      } catch (error) {
        await connection.rollBack(this.#callDeadlineMs)
        throw error
      } finally {
        connection.release()
      }
    }
    const retryOptions = { lockWaitMs: migrationLockWaitMs, maxElapsedMs }
    await retryWhileLocked(attempt, { database: `PostgreSQL '${this.name}'`, lifetime: this.#branches.pool.lifetime, ...retryOptions })
    this.#isVerified = false
  }

  async check(asHome = false): Promise<Finding[]> {
    let connection: PostgresConnection
    try {
      connection = await this.#branches.pool.acquire()
    } catch (error) {
      if (!HeadraceError.is(error)) throw error
      return [{ name: 'connection', level: 'error', message: error.message }]
    }
    try {
      return await checkPostgres(this.name, connection, this.systemSchema, this.#callDeadlineMs, asHome)
    } catch (error) {
      if (!HeadraceError.is(error)) throw error
      return [{ name: 'check', level: 'error', message: error.message }]
    } finally {
      connection.release()
    }
  }

  async checkEngine(): Promise<Finding[]> {
    const connection = await (this.#readers ?? this.#branches).acquire()
    const query = async (text: string): Promise<readonly Row[]> => (await connection.query(text, [], 'call', this.#callDeadlineMs)).rows
    try {
      const hasCitus = (await query(`select ${hasCitusColumn}`))[0]?.['has_citus'] === true
      return await engineFindings(this.name, { lookalike: connection.serverInfo.lookalike, hasCitus }, query)
    } finally {
      connection.release()
    }
  }

  async connectionLimits(): Promise<ServerConnectionLimit[]> {
    const connection = await this.#branches.acquire()
    return readConnectionLimits(connection, this.#callDeadlineMs).finally(() => connection.release())
  }

  async holders(held: LockedResource): Promise<LockHolder[]> {
    const connection = await this.#branches.acquire()
    try {
      return await findLockHolders(connection, held, this.#callDeadlineMs)
    } finally {
      connection.release()
    }
  }

  async close(): Promise<void> {
    await Promise.all([this.#branches.pool.destroy(), this.#readers?.pool.destroy(), this.#catalogConnections?.pool.destroy()])
  }

  async #queryRows(text: string, values: PipelineStatement['values']): Promise<readonly Row[]> {
    const [result = noResult] = await this.query([{ text, values, cacheable: false, rows: true }])
    return result.rows
  }

  /** Runs one transaction, and resolves when the commit is on disk. Waits at most `lockTimeoutMs` for a lock. */
  #runDurably(connection: PostgresConnection, text: string): Promise<Result[]> {
    return connection.script(
      `set local lock_timeout = ${this.#options.lockTimeoutMs}; set local synchronous_commit = on; ${this.systemSchema.qualifySql(text)}`,
      'call',
      this.#callDeadlineMs,
    )
  }

  /**
   * Until one check has succeeded, every branch runs the check itself, because another branch's connection may be
   * unresponsive.
   */
  async #verifyVersion(connection: PostgresConnection): Promise<void> {
    if (!this.systemSchema.isResolved) await this.systemSchema.resolve(connection)
    const { rows } = await connection.query(this.systemSchema.qualifySql(selectVersion), [], 'call', this.#callDeadlineMs)
    const found = Number(rows[0]?.['value'] ?? 0)
    const refusal = versionRefusal(systemTablesFor(found), `PostgreSQL '${this.name}'`, found)
    if (refusal !== null) throw refusal
    this.#isVerified = true
  }

  /** Upgrades Headrace's tables from the layout of the first release. Does nothing if the tables have a later layout. */
  async #upgrade(connection: PostgresConnection): Promise<void> {
    try {
      await connection.script(
        `set local statement_timeout = ${this.#options.statementTimeoutMs}; ${upgradeScript(this.systemSchema.schema)}`,
        'call',
        this.#callDeadlineMs,
      )
      this.systemSchema.isFirstLayout = false
    } catch (error) {
      const state = HeadraceError.is(error) ? error.details?.['sqlState'] : undefined
      if (state === '57014' || state === '55P03')
        throw new HeadraceError(
          'engine-timeout',
          `PostgreSQL '${this.name}' did not upgrade Headrace's tables in time. The upgrade is blocked by another migration, or by a session that has locked headrace_partition. Try again.`,
          { details: { database: this.name }, cause: error },
        )
      if (state !== '42501') throw error
      throw new HeadraceError('tables-outdated', `PostgreSQL '${this.name}' ${upgradeProblem} ${upgradeRemedy}`, { cause: error })
    }
  }

  async #withConnection<T>(use: (connection: PostgresConnection) => Promise<T>, acquire = () => this.#branches.acquire()): Promise<T> {
    const connection = await acquire()
    this.#preparedMax = connection.serverInfo.preparedMax
    const { systemSchema } = this
    let schema: string | undefined
    try {
      if (!systemSchema.isResolved) await systemSchema.resolve(connection)
      if (systemSchema.isFirstLayout) await this.#upgrade(connection)
      schema = systemSchema.schema
      return await use(connection)
    } catch (error) {
      if (!HeadraceError.is(error) || error.code !== 'tables-missing' || error.cause === undefined) throw error
      // The tables may have moved to another schema.
      await systemSchema.resolve(connection)
      if (systemSchema.isResolved && systemSchema.schema === schema) throw error
      return await use(connection)
    } finally {
      connection.release()
    }
  }
}

const selectVersion = `select value from headrace.headrace_meta where name = 'tables'`
const selectDecision = `select ${decisionColumns} from headrace.headrace_decision`

function throwIfAborted(name: string, signal: AbortSignal | undefined): void {
  if (signal?.aborted === true) throw abortError(`PostgreSQL '${name}'`, signal)
}
