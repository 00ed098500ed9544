/**
 * A branch on PostgreSQL is one transaction on one connection.
 *
 * States: open → closing → ending → prepared, committed or aborted. An open branch has *failed* if one of its
 * statements returned an error. It then accepts only `abort`, or a rollback to a savepoint from before that statement.
 * A closing branch accepts no new calls, and waits for the calls in flight. Until the final statements are sent,
 * `abort` and the abort signal can still roll the branch back.
 *
 * No statement is sent outside the transaction. A queued statement is rejected if the branch has ended in the meantime,
 * because the statement would otherwise commit immediately.
 *
 * Related statements are sent in one message, and the server stops at the first statement that fails. BEGIN is sent
 * with the first statement, so that statement cannot run if BEGIN fails. The marker is sent with PREPARE TRANSACTION or
 * COMMIT, so nothing is prepared or committed without a marker.
 */
import type { Database, Row } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { isPlainRead } from '../../std/text/sql-text.ts'
import type { Branch, BranchStart, Decision, PartitionEpoch } from '../participant-contract.ts'
import { databaseOf } from '../sql/database-method-calls.ts'
import { isRead, type MethodCall, type SqlCall } from '../sql/method-call.ts'
import { recoverInSavepoint } from '../sql/orm-statements.ts'
import { scopedClient, postgresMethods } from '../../connections/transaction-scoped-client.ts'
import { abortError } from '../sql/abort-error.ts'
import { epochOutdatedError } from '../sql/system-tables.ts'
import { lostInCommit, type QueryPhase, sqlState } from '../../connections/postgres/errors.ts'
import type { TableMetadataCache } from './catalog/table-metadata-cache.ts'
import { type PostgresConnection, deadlineGraceMs } from '../../connections/postgres/connection.ts'
import { noResult, type PipelineStatement, type Result } from '../../connections/postgres/pipeline.ts'
import type { SystemSchema } from './system-tables/system-schema.ts'
import {
  decisionPart,
  syncCommitPart,
  lockEpochsParts,
  markerPart,
  uncachedPart,
  cachedPart,
  preparedName,
  raiseEpochsPart,
} from './system-tables/statements.ts'
import { mergeRowResults } from './methods/partial-indexes.ts'
import { withPlainTimes } from './catalog/time-defaults.ts'
import { isCatalogQuery } from '../sql/table-schema.ts'
import { isPreparedWait } from './catalog/prepared-writers.ts'
import { locksRowsOf } from './catalog/view-locks.ts'
import { unlockedViewError } from '../sql/validate-sql-input.ts'
import { deferredCheck, explainSlowTriggers, postponedGuard, postponedQuery } from './scopes/deferred-check.ts'
import { closeCursors, CommandScope, type ObservedStatement } from './scopes/command-scope.ts'
import { catalogFor } from './scopes/name-resolution.ts'
import type { Setting } from './scopes/restore-settings.ts'
import type { TriggerSummary } from './scopes/trigger-summary.ts'
import { hasWrittenPart, temporaryTablesGuard } from './scopes/written-tables.ts'
import {
  restoreZoneSql,
  sessionSettingsSql,
  settings,
  transactionSettings,
  transactionSettingsQuery,
  setUtcSql,
} from './session-settings.ts'
import type { Connections } from './connections.ts'
import { PipelinedCalls } from './pipelined-calls.ts'
import { columnsOfCall, isLockingRead, type DatabaseMethods } from './methods/database-methods.ts'
import { isVersionCheck } from './methods/raw-sql.ts'
import type { Statement } from './methods/statement.ts'

/** After this time the connection is closed, which also rolls the transaction back. */
const rollbackTimeoutMs = 2_000

type State = 'open' | 'closing' | 'ending' | 'prepared' | 'committed' | 'aborted'

export interface BranchContext {
  readonly name: string
  readonly connection: PostgresConnection
  readonly systemSchema: SystemSchema
  readonly catalog: TableMetadataCache
  readonly methods: DatabaseMethods
  readonly start: BranchStart
  readonly isolation: string
  /** How long the session may be idle inside the transaction before the server terminates it. */
  readonly idleTimeoutMs: number
  /** True if the timeouts are set once for the session, instead of in each transaction. */
  readonly setsSessionTimeouts: boolean
  /** True if other clients also use the session. Headrace's settings must then be made in each transaction. */
  readonly isShared: boolean
  /** The settings that other clients have made in a shared session. */
  readonly sharedSettings: readonly Setting[]
  readonly triggers: TriggerSummary
  /**
   * Above READ COMMITTED, the transaction's snapshot hides a migration that has committed since. So another connection
   * repeats the checks of the catalog, once the writes have locked their tables. Otherwise null.
   */
  readonly catalogConnections: Connections | null
  readonly beforePrepare: () => void
}

const settingsAtOnce: PipelineStatement = { text: transactionSettingsQuery, values: [], cacheable: true, rows: true }
const settingsOneByOne = transactionSettings.map(uncachedPart)

const noop = (): void => {}

export class PostgresBranch implements Branch {
  readonly participant: string
  readonly gid: string
  readonly database: Database
  readonly #connection: PostgresConnection
  readonly #systemSchema: SystemSchema
  readonly #catalog: TableMetadataCache
  readonly #methods: DatabaseMethods
  readonly #statementTimeoutMs: number
  readonly #deadlineMs: number
  readonly #signal: AbortSignal | undefined
  readonly #beforePrepare: () => void
  #state: State = 'open'
  /** The statements, such as BEGIN, that are still to be sent ahead of the next statement. */
  #preamble: readonly PipelineStatement[]
  #wrote = false
  #failure: HeadraceError | null = null
  #abortError: HeadraceError | null = null
  #hasSavepoint = false
  /**
   * Resolves when the next call may be sent. Its promises cost a lone command about a tenth of its time, but avoiding
   * them would need a second path for sending.
   */
  #sendQueue: Promise<unknown> = Promise.resolve()
  #rollbackResult: Promise<boolean> | null = null
  #client: object | null = null
  readonly #onClientCall: BranchStart['onClientCall']
  /** Restores the session's original time zone, once the app has accessed the raw client. Null if the session stays in UTC. */
  #clientZone: PipelineStatement | null = null
  /** Its identity represents the transaction's locks. It is replaced when a rollback to a savepoint may have released locks. */
  #lockToken = {}
  readonly #running = new Set<Promise<unknown>>()
  /** While this field is set, statements are collected in it, to be sent as one message. */
  #pipelined: PipelinedCalls | null = null
  /** True if the pipelined statements are to be sent in the same message as the COMMIT. */
  #waitsForCommit = false
  #finalChecks: readonly PipelineStatement[] = []
  readonly #scope: CommandScope
  readonly #triggers: TriggerSummary
  readonly #catalogConnections: Connections | null
  /** The lock timeout that has replaced the branch's initial timeout. */
  #lockTimeoutMs: number | null = null
  /** Resolves when the server has reported the role and the search path after the last statement that may have changed them. */
  #resolving: Promise<void> | null = null

  readonly #context: BranchContext
  /** The branch that has taken over the connection while this branch's COMMIT was in flight. */
  #successor: PostgresBranch | null = null
  /** Resolves when the branch that this branch succeeds has committed or rolled back. */
  #predecessorEnded: PromiseWithResolvers<void> | null = null

  private constructor(context: BranchContext) {
    this.#context = context
    const { name, connection, catalog, methods, start, isolation, idleTimeoutMs, setsSessionTimeouts, isShared, beforePrepare } = context
    this.participant = name
    this.gid = start.gid
    this.#connection = connection
    this.#systemSchema = context.systemSchema
    this.#catalog = catalog
    this.#methods = methods
    this.#statementTimeoutMs = start.statementTimeoutMs
    this.#deadlineMs = start.statementTimeoutMs + deadlineGraceMs
    this.#signal = start.signal
    this.#onClientCall = start.onClientCall
    this.#beforePrepare = beforePrepare
    this.#triggers = context.triggers
    this.#catalogConnections = context.catalogConnections
    const timeouts = setsSessionTimeouts ? [] : timeoutSettingsOf(start, idleTimeoutMs)
    const lacksSettings = isShared || (!setsSessionTimeouts && connection.wasExposed)
    // Above READ COMMITTED, the first query takes the transaction's snapshot, and the app may want to run LOCK TABLE
    // first. So use SET statements there, which take no snapshot.
    const settingParts = isolation === 'read committed' ? [settingsAtOnce] : settingsOneByOne
    this.#preamble = [
      // Never send BEGIN as a named prepared statement. If the server no longer knew the name, the following statements would run
      // outside a transaction.
      uncachedPart(`begin isolation level ${isolation}`),
      ...timeouts.map((timeout) => cachedPart(`set local ${timeout}`)),
      ...(lacksSettings ? settingParts : []),
    ]
    this.#scope = new CommandScope({
      triggers: context.triggers,
      sessionSettings: () => {
        if (!setsSessionTimeouts) connection.forgetSettings()
        return isShared ? context.sharedSettings : [...settings, ...(setsSessionTimeouts ? timeoutsOf(start, idleTimeoutMs) : [])]
      },
      localSettings: () => [
        ...(isShared ? settings : []),
        ...(setsSessionTimeouts ? [] : timeoutsOf(start, idleTimeoutMs)),
        ...(this.#lockTimeoutMs === null ? [] : [['lock_timeout', String(this.#lockTimeoutMs)] as const]),
      ],
    })
    this.database = databaseOf((call) => this.runCall(call))
  }

  runCall(call: MethodCall): Promise<Row[] | number> {
    return this.#run(call)
  }

  /** If this throws, the transaction has been rolled back and the connection released. */
  static async begin(context: BranchContext): Promise<PostgresBranch> {
    const { connection, start, idleTimeoutMs, setsSessionTimeouts } = context
    const { epochs = [], signal } = start
    const branch = new PostgresBranch(context)
    try {
      signal?.addEventListener('abort', branch.#onAbort)
      if (setsSessionTimeouts) {
        const timeouts = timeoutSettingsOf(start, idleTimeoutMs).map((timeout) => `set ${timeout}`)
        await connection.applySettings([...timeouts, ...(connection.wasExposed ? [sessionSettingsSql] : [])].join('; '), branch.#deadlineMs)
      }
      if (epochs.length > 0) {
        const parts = context.systemSchema.qualifyParts(lockEpochsParts(epochs))
        const results = await connection.sendPipeline([...branch.#takePreamble(), ...parts], 'statement', branch.#deadlineMs)
        await branch.#raiseLowerEpochs(
          epochs,
          results.slice(-parts.length).flatMap(({ rows }) => rows),
        )
      }
      if (branch.#abortError !== null) throw branch.#abortError
      return branch
    } catch (error) {
      const reason = branch.#abortError ?? context.systemSchema.mapError(error)
      await branch.abort()
      throw reason
    }
  }

  /** A proxy may give the connection's next transaction to another session, and the app may have changed a shared session. */
  get acceptsSuccessor(): boolean {
    const { pipelined, serverInfo, wasExposed } = this.#connection
    const isPlain = pipelined && !serverInfo.proxied && !wasExposed && !this.#context.isShared
    return isPlain && this.#state === 'ending' && this.#successor === null
  }

  /** Begins a branch with the same options, whose statements follow this branch's COMMIT. It is aborted if that COMMIT fails. */
  beginSuccessor(): PostgresBranch {
    this.#successor = new PostgresBranch(this.#context)
    this.#successor.#predecessorEnded = Promise.withResolvers()
    return this.#successor
  }

  get isAborted(): boolean {
    return this.#state === 'aborted'
  }

  get client(): unknown {
    if (this.#state !== 'open') throw this.#closedError()
    this.#wrote = true
    this.#connection.invalidateSettings()
    const preamble = this.#client === null ? this.#clientPreamble() : []
    if (preamble.length > 0) {
      const begun = this.#connection.sendPipeline(preamble, 'statement', this.#deadlineMs)
      this.#track(
        begun.then(noop, (error: unknown) => {
          // SQLSTATE 25P02 only means that an earlier statement has failed. That statement reports the real error.
          if (sqlState((error as Error).cause) !== '25P02') this.#fail(error, undefined)
        }),
      )
    }
    this.#client ??= scopedClient(this.#connection.client, postgresMethods, () => {
      if (this.#hasEnded()) throw this.#closedError()
      this.#onClientCall?.()
    })
    return this.#client
  }

  /** The raw client's statements must run after BEGIN, may start with SET TRANSACTION, and need the original time zone. */
  #clientPreamble(): readonly PipelineStatement[] {
    const preamble = this.#takePreamble().flatMap((part) => (part === settingsAtOnce ? settingsOneByOne : [part]))
    const restoreZone = restoreZoneSql(this.#connection.serverInfo.zone)
    if (restoreZone === null) return preamble
    this.#clientZone = { ...uncachedPart(restoreZone), isAuxiliary: true }
    return [...preamble.filter(({ text }) => text !== setUtcSql), this.#clientZone]
  }

  get wrote(): boolean {
    return this.#wrote
  }

  async detectWrites(): Promise<void> {
    this.#wrote = (await this.query([hasWrittenPart]))[0]?.rows[0]?.['has_written'] === true
  }

  /** Sends home's own statements in one message, when home is in this database. They run before the app's statements. */
  async query(parts: readonly PipelineStatement[]): Promise<readonly Result[]> {
    this.#assertOpen()
    this.#assertCanSend('a statement')
    const qualified = this.#systemSchema.qualifyParts(parts)
    const preamble = this.#takePreamble()
    try {
      return (await this.#connection.sendPipeline([...preamble, ...qualified], 'statement', this.#deadlineMs)).slice(preamble.length)
    } catch (error) {
      throw this.#systemSchema.mapError(error)
    }
  }

  /** Like `query`, for statements whose results are not needed. They are sent with the next round trip. */
  deferStatements(parts: readonly PipelineStatement[]): void {
    this.#preamble = [
      ...this.#preamble,
      ...this.#systemSchema.qualifyParts(parts).map((part): PipelineStatement => ({ ...part, phase: 'call' })),
    ]
  }

  /** Sends all statements that `calls` starts as one message, with the COMMIT if `withCommit`. See `Batch.pipelineCalls`. */
  pipelineCalls<T>(calls: () => T, withCommit: boolean): T {
    const message = new PipelinedCalls()
    this.#sendQueue = this.#sendQueue.then(() => (this.#pipelined = message))
    this.#waitsForCommit = withCommit && this.#catalogConnections === null
    try {
      return calls()
    } finally {
      if (!this.#waitsForCommit) this.#sendQueue = this.#sendQueue.then(() => this.#sendPipelined(message))
    }
  }

  async #sendPipelined(message: PipelinedCalls): Promise<void> {
    this.#pipelined = null
    try {
      const { parts } = message
      if (parts.length === 0) return
      this.#assertCanSend('a statement')
      const preamble = this.#takePreamble()
      message.resolve((await this.#sendMessage([...preamble, ...parts], 'statement')).slice(preamble.length))
    } catch (error) {
      message.rejectAll(error)
    }
  }

  waitForRows(ms: number): Promise<void> {
    this.#lockTimeoutMs = Math.ceil(ms)
    return this.#control([`set local lock_timeout = ${this.#lockTimeoutMs}`], true)
  }

  searchPathsOf(table: string): string[] {
    return this.#scope.searchPathsOf(table)
  }

  get wroteCheckedTable(): boolean {
    return this.#scope.wroteCheckedTable
  }

  async endScope(waits: boolean): Promise<void> {
    this.#assertOpen()
    this.#sendQueue = this.#sendQueue.then(() => this.#scope.end())
    if (!waits) return
    await this.#sendQueue
    await this.#awaitRunning()
    this.#assertCanSend('a statement')
    const parts = this.#scope.takeEnding()
    if (parts.length === 0) return
    try {
      await this.#sendMessage(parts, 'statement')
    } catch (error) {
      throw this.#fail(error, undefined)
    }
  }

  /**
   * Keeps cursors and temporary tables from later batches. The commit drops the tables, or fails if several commands have
   * shared one. PREPARE TRANSACTION always refuses them.
   */
  endTemporaryTables(isShared: boolean): void {
    const { facts } = this.#triggers
    // A deferred trigger may use such a table too.
    const triggers = facts.hasDeferred || facts.hasImmediate ? [deferredCheck(facts)] : []
    const guards = [temporaryTablesGuard, ...(facts.hasOwnDeferrable ? [postponedGuard] : [])]
    this.#finalChecks = [...triggers, closeCursors, ...(isShared ? guards : [cachedPart('discard temp')])]
  }

  /** Does for a database other than home what `postponedGuard` does for home. */
  async keptScopesApart(): Promise<boolean> {
    if (!this.#triggers.facts.hasOwnDeferrable) return true
    await this.#awaitRunning()
    return this.#failure !== null || (await this.query([postponedQuery]))[0]?.rows[0]?.['is_postponed'] !== true
  }

  async savepoint(): Promise<void> {
    // Savepoints do not nest, so release the previous savepoint before setting a new one.
    await this.#control([...(this.#hasSavepoint ? ['release savepoint headrace'] : []), 'savepoint headrace'], true)
    this.#hasSavepoint = true
  }

  async releaseSavepoint(): Promise<void> {
    this.#assertOpen()
    if (!this.#hasSavepoint) return
    this.#hasSavepoint = false
    await this.#control(['release savepoint headrace'], false)
  }

  async rollbackToSavepoint(): Promise<void> {
    this.#assertOpen()
    // Wait for calls that were not awaited, so that the rollback also clears their failures.
    await this.#awaitRunning()
    if (!this.#hasSavepoint) throw new HeadraceError('internal', 'There is no savepoint to roll back to.')
    // After one lock timeout, stop waiting for rows. The batch is then delayed only once, however many commands need them.
    const shortLockTimeout = this.#failure?.code === 'row-locked' ? ['set local lock_timeout = 1'] : []
    if (shortLockTimeout.length > 0) this.#lockTimeoutMs = 1
    this.#failure = this.#abortError
    this.#lockToken = {}
    await this.#control(['rollback to savepoint headrace', ...shortLockTimeout], false)
    this.#scope.rollBack()
  }

  async prepare(): Promise<void> {
    this.#beforePrepare()
    await this.#end('prepare', 'prepared', [
      markerPart(this.gid, this.participant),
      uncachedPart(`prepare transaction '${preparedName(this.gid, this.participant)}'`),
    ])
  }

  async commit(decision?: Decision): Promise<void> {
    const decisionParts = decision === undefined ? [] : [decisionPart(decision)]
    await this.#end('commit', 'committed', [markerPart(this.gid, this.participant), ...decisionParts, cachedPart('commit')])
  }

  /**
   * Sends home's own statements and the COMMIT in one message, when home is in this database. No marker is written,
   * because home's tables already show what has committed.
   */
  commitWith(parts: readonly PipelineStatement[]): Promise<readonly Result[]> {
    return this.#end('commit', 'committed', [...parts, cachedPart('commit')], true)
  }

  async abort(): Promise<void> {
    if (!this.#hasEnded()) this.#state = 'aborted'
    this.#pipelined?.resolve([])
    if (this.#state === 'aborted') await this.#rollBackOnce()
  }

  async #end(
    action: 'prepare' | 'commit',
    end: 'prepared' | 'committed',
    parts: readonly PipelineStatement[],
    isHome = false,
  ): Promise<readonly Result[]> {
    this.#assertOpen()
    this.#state = 'closing'
    // Wait for calls that were not awaited, because they are also part of the transaction.
    await (this.#waitsForCommit ? this.#sendQueue : this.#awaitRunning())
    const connection = this.#connection
    const pipelined = this.#pipelined
    this.#pipelined = null
    let guards: readonly PipelineStatement[] = []
    try {
      // An app that has used the raw client manages the session's settings itself.
      const lastScope = this.#client === null ? this.#scope.finalParts(action === 'prepare') : []
      guards = this.#scope.guards(isHome)
      const others = this.#catalogConnections
      if (others !== null) await this.#checkOutsideSnapshot(others, [...this.#scope.versionChecks, ...guards])
      this.#assertCanSend(action)
      const qualified = this.#systemSchema.qualifyParts(parts)
      // Cancelling from here on would leave it unknown whether the prepare or commit succeeded.
      this.#state = 'ending'
      this.#signal?.removeEventListener('abort', this.#onAbort)
      const opening = this.#takePreamble()
      const preamble = [...opening, ...(pipelined?.parts ?? []), ...lastScope, ...guards, ...this.#finalChecks, syncCommitPart]
      const message = [...preamble, ...qualified]
      const mayRunTriggers = action === 'prepare' && this.#scope.mayPostponeCheck
      const results = await (mayRunTriggers ? this.#prepareOrCancel(message) : this.#sendMessage(message, action))
      const command = results.at(-1)?.command
      // In a failed transaction, COMMIT and PREPARE TRANSACTION both return without an error, but with the command tag ROLLBACK.
      if (command !== action.toUpperCase())
        throw new HeadraceError(
          'sql-failed',
          `PostgreSQL '${this.participant}' answered ${action.toUpperCase()} with ${command}, so nothing was stored.`,
        )
      this.#state = end
      if (this.#successor === null) connection.release()
      pipelined?.resolve(results.slice(opening.length))
      return results.slice(preamble.length)
    } catch (error) {
      const isSent = this.#state === 'ending'
      this.#state = 'aborted'
      if (this.#successor !== null) {
        this.#successor.#state = 'aborted'
        await connection.settled()
      }
      const isRolledBack = await this.#rollBackOnce()
      this.#triggers.recordFailure(error, guards)
      if (!isRolledBack && isSent && action === 'commit') throw lostInCommit(this.participant, error)
      pipelined?.rejectFailedCall(error)
      throw isSent ? this.#systemSchema.mapError(error) : error
    } finally {
      // After a failure, the pipelined calls get no rows. The result of the commit shows that they took no effect.
      pipelined?.resolve([])
      if (this.#successor !== null) this.#successor.#predecessorEnded?.resolve()
    }
  }

  /**
   * Enforces the statement timeout, which the server does not apply to PREPARE TRANSACTION. A cancel request stops a
   * trigger, but not a write to the disk, so the response tells the two apart.
   */
  async #prepareOrCancel(message: readonly PipelineStatement[]): Promise<Result[]> {
    let isCancelled = false
    const stopTimer = ioTimeout(this.#statementTimeoutMs, () => {
      isCancelled = true
      this.#connection.cancel()
    })
    const results = await this.#sendMessage(message, 'prepare').finally(stopTimer)
    // The request also ends the wait for a synchronous standby, so a success may not be durable. The coordinator rolls the branch back.
    if (isCancelled)
      throw new HeadraceError('engine-timeout', `PostgreSQL '${this.participant}' did not finish PREPARE TRANSACTION in time.`)
    return results
  }

  async #checkOutsideSnapshot(connections: Connections, checks: readonly PipelineStatement[]): Promise<void> {
    if (checks.length === 0 || this.#failure !== null) return
    const connection = await connections.acquire(this.#signal)
    try {
      await connection.sendPipeline(checks, 'call', this.#deadlineMs)
    } finally {
      connection.release()
    }
  }

  /** Rolls back only once, however often it is called. Resolves with true if the server confirmed the rollback. */
  #rollBackOnce(): Promise<boolean> {
    this.#rollbackResult ??= this.#rollBack()
    return this.#rollbackResult
  }

  async #rollBack(): Promise<boolean> {
    this.#signal?.removeEventListener('abort', this.#onAbort)
    const connection = this.#connection
    // A cancel request could hit the predecessor's COMMIT.
    if (this.#predecessorEnded !== null) await this.#predecessorEnded.promise
    if (connection.pending > 0) {
      connection.cancel()
      await connection.settled()
    }
    // Send ROLLBACK even if the driver reports no open transaction, because its status lags after an error.
    if (this.#preamble.length === 0) await connection.rollBack(rollbackTimeoutMs)
    const isAcknowledged = connection.lost === null
    connection.release()
    return isAcknowledged
  }

  /** Waits until every call so far has finished and any failure has been recorded. */
  async #awaitRunning(): Promise<void> {
    while (this.#running.size > 0) await Promise.allSettled(this.#running)
  }

  readonly #onAbort = (): void => {
    if (this.#abortError !== null || this.#hasEnded()) return
    this.#abortError = abortError(`PostgreSQL '${this.participant}'`, this.#signal)
    this.#failure ??= this.#abortError
    if (this.#connection.pending > 0) this.#connection.cancel()
  }

  /** Also inserts the missing epochs. Throws 'epoch-outdated' if a stored epoch is higher. */
  async #raiseLowerEpochs(epochs: readonly PartitionEpoch[], lockedRows: readonly Row[]): Promise<void> {
    const key = (deployment: unknown, partition: unknown): string => `${String(partition)} ${String(deployment)}`
    const highestEpochs = new Map(lockedRows.map(({ deployment, part, epoch }) => [key(deployment, part), Number(epoch)]))
    const below = epochs.filter(({ deployment, partition, epoch }) => {
      const highest = highestEpochs.get(key(deployment, partition))
      if (highest !== undefined && highest > epoch)
        throw epochOutdatedError(`PostgreSQL '${this.participant}'`, { deployment, partition, epoch }, highest)
      return highest !== epoch
    })
    if (below.length === 0) return
    const { text, values } = raiseEpochsPart(below)
    const { rowCount } = await this.#connection.query(this.#systemSchema.qualifySql(text), values, 'statement', this.#deadlineMs)
    const [first] = below
    if (first !== undefined && rowCount !== below.length) throw epochOutdatedError(`PostgreSQL '${this.participant}'`, first)
  }

  #run(call: MethodCall): Promise<Row[] | number> {
    if (call.method === 'sql') return this.#runSql(call)
    const { table } = call
    return this.#send(
      !isRead(call),
      async () => {
        if (this.#resolving !== null) await this.#resolving
        // Under another search path, the name may mean a table with other defaults.
        const sent = this.#scope.hasOtherPath && !table.includes('.') ? withPlainTimes(call) : call
        const name = this.#methods.names.table(table)
        const types = await this.#currentCatalog.get(name, columnsOfCall(sent), this.#connection, this.#deadlineMs)
        if (types.isView && isLockingRead(call) && !(await locksRowsOf(name, this.#connection, this.#deadlineMs)))
          throw unlockedViewError(table, this.participant)
        return this.#methods.statement(sent, types)
      },
      call,
    )
  }

  #runSql(call: SqlCall): Promise<Row[] | number> {
    const { orm } = call
    return this.#send(
      isVersionCheck(call) || (!isPlainRead(call.parts) && !(isCatalogQuery(call.parts) && isPreparedWait(call.parts[0] ?? ''))),
      async () => {
        const statement = this.#methods.sql(call)
        if (orm?.savepoint === 'rollback') this.#lockToken = {}
        return orm?.recover === undefined ? statement : { ...statement, recover: (error) => recoverInSavepoint(orm, error) }
      },
      call,
    )
  }

  get #currentCatalog(): TableMetadataCache {
    return catalogFor(this.#catalog, this.#scope.resolution)
  }

  /** Sends statements that control the transaction. If `opensScope` is true, the end of the previous scope is sent first. */
  async #control(texts: readonly string[], opensScope: boolean): Promise<void> {
    const statement = async (): Promise<Statement> => ({ text: texts.at(-1) ?? '', values: [], rows: false, read: () => 0 })
    await this.#send(false, statement, undefined, texts.slice(0, -1), opensScope)
  }

  async #sendMessage(parts: readonly ObservedStatement[], phase: QueryPhase): Promise<Result[]> {
    try {
      const results = await this.#connection.sendPipeline(parts, phase, this.#deadlineMs)
      for (let index = 0; index < parts.length; index++) parts[index]?.onResult?.(results[index] ?? noResult)
      return results
    } catch (error) {
      throw explainSlowTriggers(error, this.#statementTimeoutMs)
    }
  }

  /**
   * Keeps the order of the calls, and waits for the previous response only if the driver does not support pipelining. A
   * failed statement is a vote to abort.
   */
  #send(
    writes: boolean,
    buildStatement: () => Promise<Statement>,
    call?: MethodCall,
    before?: readonly string[],
    opensScope = true,
  ): Promise<Row[] | number> {
    if (this.#state !== 'open') return Promise.reject(this.#closedError())
    const table = call === undefined || call.method === 'sql' ? undefined : call.table
    const sent = this.#sendQueue.then(async () => {
      this.#assertCanSend('a statement')
      if (writes) this.#wrote = true
      // The metadata of a table must not be read under the settings of the previous scope.
      if (table !== undefined && this.#scope.needsReset) await this.#sendMessage(this.#scope.takeEnding(), 'statement')
      const statement = await buildStatement()
      this.#assertCanSend('a statement')
      const { text, values, rows, earlierValues, inOriginalZone } = statement
      // Only raw SQL needs the check for outdated parameter types. A database method's statement verifies its own types.
      const locks = table === undefined && values.length > 0 ? this.#lockToken : undefined
      const zone = this.#clientZone
      // Do not set the time zone ahead of a savepoint statement, because a failed transaction would refuse that.
      const first = before ?? (zone === null ? [] : [setUtcSql])
      const pipelined = this.#pipelined
      const ending = opensScope ? this.#scope.takeEnding() : []
      if (text === 'savepoint headrace') this.#scope.savepoint()
      const cacheable = call === undefined || this.#scope.allowsCaching
      const around = call === undefined || this.#client !== null ? null : this.#scope.record(call, writes)
      const parts = [
        ...(pipelined === null ? this.#takePreamble() : []),
        ...ending,
        ...first.map(cachedPart),
        ...(around?.before ?? []),
        { text, values, cacheable, rows, locks, inOriginalZone },
      ]
      const all =
        earlierValues === undefined
          ? parts
          : [...parts.slice(0, -1), ...earlierValues.map((each) => ({ text, values: each, cacheable, rows })), ...parts.slice(-1)]
      const after = zone === null ? (around?.after ?? []) : [zone]
      const message = after.length === 0 ? all : [...all, ...after]
      const result = (pipelined?.add(message) ?? this.#sendMessage(message, 'statement')).then((results) =>
        earlierValues === undefined
          ? (results[parts.length - 1] ?? noResult)
          : mergeRowResults(results.slice(parts.length - 1, all.length)),
      )
      result.catch(() => undefined)
      if (pipelined === null && around !== null && around.after.length > 0) this.#resolving = result.then(noop, noop)
      return { result, statement }
    })
    this.#sendQueue = sent.then(
      ({ result }) => (this.#connection.pipelined || this.#pipelined !== null ? undefined : result.then(noop, noop)),
      // Record the failure immediately, so that the other statements of the pipeline are not sent without this statement.
      (error: unknown) => this.#pipelined !== null && this.#fail(error, table),
    )
    const running = sent
      .then(async ({ result, statement }) => {
        try {
          return statement.read(await result)
        } catch (error) {
          if (statement.recover?.(error) === true) return []
          throw statement.mapError?.(error) ?? error
        }
      })
      .catch((error: unknown) => {
        throw this.#fail(error, table)
      })
    this.#track(running.then(noop, noop))
    return running
  }

  /** Even if a handler does not await the call, the branch waits for it and fails if it fails. */
  #track(call: Promise<void>): void {
    const tracked = call.finally(() => this.#running.delete(tracked))
    this.#running.add(tracked)
  }

  #takePreamble(): readonly PipelineStatement[] {
    const preamble = this.#preamble
    this.#preamble = []
    return preamble
  }

  #fail(error: unknown, table: string | undefined): unknown {
    if (HeadraceError.is(error) && error.code === 'transaction-closed') return error
    const mapped = this.#abortError === null ? this.#systemSchema.mapError(error) : withLockedTable(this.#abortError, error)
    this.#failure ??= HeadraceError.is(mapped) ? mapped : new HeadraceError('internal', String(mapped), { cause: mapped })
    if (table !== undefined) this.#currentCatalog.invalidateOnError(error, table)
    return mapped
  }

  #assertOpen(): void {
    if (this.#state !== 'open') throw this.#closedError()
  }

  /** Returns true if the PREPARE TRANSACTION or COMMIT has been sent, or the branch was aborted. */
  #hasEnded(): boolean {
    return this.#state !== 'open' && this.#state !== 'closing'
  }

  /** Call this immediately before each send, because the branch may have failed or ended while the statement was queued. */
  #assertCanSend(action: string): void {
    if (this.#hasEnded()) throw this.#closedError()
    if (this.#abortError !== null) throw this.#abortError
    if (this.#failure !== null) throw this.#votedToAbortError(action)
    const { lost, pending, status } = this.#connection
    if (lost !== null) throw lost
    if (this.#preamble.length === 0 && pending === 0 && status === 'I')
      throw new HeadraceError('transaction-closed', `The transaction of PostgreSQL '${this.participant}' was ended through its client.`)
  }

  #closedError(): HeadraceError {
    return new HeadraceError(
      'transaction-closed',
      `The transaction '${this.gid}' on PostgreSQL '${this.participant}' has ended: the call was not sent. Await every database call before the handler returns.`,
    )
  }

  #votedToAbortError(action: string): HeadraceError {
    const { code, message, details } = this.#failure ?? new HeadraceError('internal')
    return new HeadraceError(code, `${message} The transaction can only be rolled back, so ${action} is refused.`, {
      ...(details === undefined ? {} : { details }),
      cause: this.#failure,
    })
  }
}

/** If the cancelled statement was waiting for a lock, adds the locked table and row to the details of `reason`. */
function withLockedTable(reason: HeadraceError, error: unknown): HeadraceError {
  if (!HeadraceError.is(error) || error.details?.['lockedTable'] === undefined) return reason
  const { database, lockedTable, lockedRow } = error.details
  return new HeadraceError(reason.code, reason.message, {
    details: { ...reason.details, database, lockedTable, lockedRow },
    cause: reason.cause,
  })
}

const timeoutsOf = ({ statementTimeoutMs, lockTimeoutMs }: BranchStart, idleTimeoutMs: number): Setting[] => [
  ['statement_timeout', String(statementTimeoutMs)],
  ['lock_timeout', lockTimeoutMs === undefined ? null : String(lockTimeoutMs)],
  ['idle_in_transaction_session_timeout', String(idleTimeoutMs)],
]

const timeoutSettingsOf = (start: BranchStart, idleTimeoutMs: number): string[] =>
  timeoutsOf(start, idleTimeoutMs).map(([name, value]) => `${name} = ${value ?? 'default'}`)
