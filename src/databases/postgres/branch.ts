/**
 * A branch: the part of a transaction that runs in one PostgreSQL database.
 *
 * States: open → closing → ending → prepared, committed or aborted. An open branch
 * has *failed* when a statement ended with an error. It then takes nothing but
 * `abort`, or the rollback to a savepoint from before that statement. A branch
 * that is closing takes no more calls, and waits for those under way. Until its
 * end is sent, `abort` and its signal still undo it.
 *
 * Nothing is sent outside of the transaction: what waited on its way to the socket
 * is refused when the branch has ended meanwhile, for it would be true at once.
 *
 * Statements that belong together go in one message, and the server stops at the
 * first that fails. BEGIN goes with the first statement, which does not run without
 * it. The marker goes with PREPARE TRANSACTION or COMMIT, so that nothing is
 * prepared or committed without a marker.
 */
import type { Database, Row } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isPlainRead } from '../../std/text/sql-text.ts'
import type { Branch, BranchStart, Decision, PartitionEpoch } from '../participant-contract.ts'
import { databaseOf, type MethodCall } from '../sql/method-calls.ts'
import { scopedClient, postgresMethods } from '../../connections/scoped-client.ts'
import { abortError } from '../sql/abort-error.ts'
import { epochOutdatedError } from '../sql/system-tables.ts'
import { lostInCommit, sqlState } from '../../connections/postgres/errors.ts'
import type { TableMetadataCache } from './catalog/table-metadata.ts'
import { type PostgresConnection, deadlineGraceMs } from '../../connections/postgres/connection.ts'
import { noResult, type PipelineStatement, type Result } from '../../connections/postgres/pipeline.ts'
import type { SystemSchema } from './system-tables/schema.ts'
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
import { restoreZoneSql, sessionSettingsSql, transactionSettings, transactionSettingsQuery, setUtcSql } from './session-settings.ts'
import { PipelinedCalls } from './pipelined-calls.ts'
import type { Statement, DatabaseMethods } from './methods/methods.ts'

/** How long ROLLBACK may take, in milliseconds; then the connection is closed, which undoes as well. */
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
  /** The session may idle this long inside the transaction, in milliseconds, before the server ends it. */
  readonly idleTimeoutMs: number
  /** The times are set for the session, once, and not for each transaction. */
  readonly setsSessionTimeouts: boolean
  /** Others use the session, too, so it lacks the settings that values rely on. */
  readonly isShared: boolean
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
  readonly #deadlineMs: number
  readonly #signal: AbortSignal | undefined
  readonly #beforePrepare: () => void
  #state: State = 'open'
  /** What goes out ahead of the first statement. */
  #preamble: readonly PipelineStatement[]
  #wrote = false
  #failure: HeadraceError | null = null
  #abortError: HeadraceError | null = null
  #hasSavepoint = false
  /** Resolves when the next call may be sent. */
  #sendQueue: Promise<unknown> = Promise.resolve()
  #rollbackResult: Promise<boolean> | null = null
  #client: object | null = null
  /** Once the client is lent: what gives the session the zone that it came with. Null: it stays in UTC. */
  #clientZone: PipelineStatement | null = null
  /** Stands for the locks that it holds. */
  #lockToken = {}
  readonly #running = new Set<Promise<unknown>>()
  /** While it is set, statements are added to it instead of being sent. */
  #pipelined: PipelinedCalls | null = null
  /** The shared message goes with the commit. */
  #waitsForCommit = false

  private constructor(context: BranchContext) {
    const { name, connection, catalog, methods, start, isolation, idleTimeoutMs, setsSessionTimeouts, isShared, beforePrepare } = context
    this.participant = name
    this.gid = start.gid
    this.#connection = connection
    this.#systemSchema = context.systemSchema
    this.#catalog = catalog
    this.#methods = methods
    this.#deadlineMs = start.statementTimeoutMs + deadlineGraceMs
    this.#signal = start.signal
    this.#beforePrepare = beforePrepare
    const timeouts = setsSessionTimeouts ? [] : timeoutSettingsOf(start, idleTimeoutMs)
    const lacksSettings = isShared || (!setsSessionTimeouts && connection.wasExposed)
    // Where one snapshot serves all statements, the first of the app takes it: that may be a LOCK TABLE.
    const settingParts = isolation === 'read committed' ? [settingsAtOnce] : settingsOneByOne
    this.#preamble = [
      // Never by a name that the server may have forgotten: what is sent behind it would run without it.
      uncachedPart(`begin isolation level ${isolation}`),
      ...timeouts.map((timeout) => cachedPart(`set local ${timeout}`)),
      ...(lacksSettings ? settingParts : []),
    ]
    this.database = databaseOf((call) => this.#run(call))
  }

  /** When it throws, nothing is left of the branch, and the connection is given back. */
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

  get client(): unknown {
    if (this.#state !== 'open') throw this.#closedError()
    this.#wrote = true
    this.#connection.invalidateSettings()
    const preamble = this.#client === null ? this.#clientPreamble() : []
    if (preamble.length > 0) {
      const begun = this.#connection.sendPipeline(preamble, 'statement', this.#deadlineMs)
      this.#track(
        begun.then(noop, (error: unknown) => {
          // A statement before it has failed, and says why.
          if (sqlState((error as Error).cause) !== '25P02') this.#fail(error, undefined)
        }),
      )
    }
    this.#client ??= scopedClient(this.#connection.client, postgresMethods, () => {
      if (this.#hasEnded()) throw this.#closedError()
    })
    return this.#client
  }

  /** What the owner of the client sends comes after BEGIN, may begin with SET TRANSACTION, and runs in the zone that the session came with. */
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

  /** Statements of a home in this database, in one message: before those of the app. */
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

  /** Like `query`, for statements whose results are not needed. They go out with the next message. */
  deferStatements(parts: readonly PipelineStatement[]): void {
    this.#preamble = [
      ...this.#preamble,
      ...this.#systemSchema.qualifyParts(parts).map((part): PipelineStatement => ({ ...part, phase: 'call' })),
    ]
  }

  /** As `Batch.pipelineCalls`. */
  pipelineCalls<T>(calls: () => T, withCommit: boolean): T {
    const message = new PipelinedCalls()
    this.#sendQueue = this.#sendQueue.then(() => (this.#pipelined = message))
    this.#waitsForCommit = withCommit
    try {
      return calls()
    } finally {
      if (!withCommit) this.#sendQueue = this.#sendQueue.then(() => this.#sendPipelined(message))
    }
  }

  async #sendPipelined(message: PipelinedCalls): Promise<void> {
    this.#pipelined = null
    try {
      const { parts } = message
      if (parts.length === 0) return
      this.#assertCanSend('a statement')
      const preamble = this.#takePreamble()
      message.resolve((await this.#connection.sendPipeline([...preamble, ...parts], 'statement', this.#deadlineMs)).slice(preamble.length))
    } catch (error) {
      message.rejectAll(error)
    }
  }

  waitForRows(ms: number): Promise<void> {
    return this.#control(`set local lock_timeout = ${Math.ceil(ms)}`)
  }

  async savepoint(): Promise<void> {
    // One level: the older one goes when a newer one is set.
    await this.#control(...(this.#hasSavepoint ? ['release savepoint headrace'] : []), 'savepoint headrace')
    this.#hasSavepoint = true
  }

  async releaseSavepoint(): Promise<void> {
    this.#assertOpen()
    if (!this.#hasSavepoint) return
    this.#hasSavepoint = false
    await this.#control('release savepoint headrace')
  }

  async rollbackToSavepoint(): Promise<void> {
    this.#assertOpen()
    // What was not awaited ends first: its failure is undone with the rest.
    await this.#awaitRunning()
    if (!this.#hasSavepoint) throw new HeadraceError('internal', 'There is no savepoint to roll back to.')
    // Who has waited once for a row that others hold has waited for all: a batch is delayed once, however many need such a row.
    const shortLockTimeout = this.#failure?.code === 'row-locked' ? ['set local lock_timeout = 1'] : []
    this.#failure = this.#abortError
    this.#lockToken = {}
    await this.#control('rollback to savepoint headrace', ...shortLockTimeout)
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

  /** Commits with these statements of a home in this database, all in one message. No marker: home itself says what is committed. */
  commitWith(parts: readonly PipelineStatement[]): Promise<readonly Result[]> {
    return this.#end('commit', 'committed', [...parts, cachedPart('commit')])
  }

  async abort(): Promise<void> {
    if (!this.#hasEnded()) this.#state = 'aborted'
    this.#pipelined?.resolve([])
    if (this.#state === 'aborted') await this.#rollBackOnce()
  }

  async #end(action: 'prepare' | 'commit', end: 'prepared' | 'committed', parts: readonly PipelineStatement[]): Promise<readonly Result[]> {
    this.#assertOpen()
    this.#state = 'closing'
    // Whatever was sent and not awaited is part of the branch.
    await (this.#waitsForCommit ? this.#sendQueue : this.#awaitRunning())
    const connection = this.#connection
    const pipelined = this.#pipelined
    this.#pipelined = null
    try {
      this.#assertCanSend(action)
      const qualified = this.#systemSchema.qualifyParts(parts)
      // From here on nothing is given up: nobody would know how the branch ended.
      this.#state = 'ending'
      this.#signal?.removeEventListener('abort', this.#onAbort)
      const preamble = [...this.#takePreamble(), ...(pipelined?.parts ?? []), syncCommitPart]
      const results = await connection.sendPipeline([...preamble, ...qualified], action, this.#deadlineMs)
      const command = results.at(-1)?.command
      // In a transaction that has failed, both succeed with ROLLBACK.
      if (command !== action.toUpperCase())
        throw new HeadraceError(
          'sql-failed',
          `PostgreSQL '${this.participant}' answered ${action.toUpperCase()} with ${command}, so nothing was stored.`,
        )
      this.#state = end
      connection.release()
      return results.slice(preamble.length)
    } catch (error) {
      const isSent = this.#state === 'ending'
      this.#state = 'aborted'
      if (!(await this.#rollBackOnce()) && isSent && action === 'commit') throw lostInCommit(this.participant, error)
      pipelined?.rejectFailedCall(error)
      throw isSent ? this.#systemSchema.mapError(error) : error
    } finally {
      // Nobody reads the results of these calls. The commit tells whether they took effect.
      pipelined?.resolve([])
    }
  }

  /** Once, whoever asks. Resolves with whether the server has said so. */
  #rollBackOnce(): Promise<boolean> {
    this.#rollbackResult ??= this.#rollBack()
    return this.#rollbackResult
  }

  async #rollBack(): Promise<boolean> {
    this.#signal?.removeEventListener('abort', this.#onAbort)
    const connection = this.#connection
    if (connection.pending > 0) {
      connection.cancel()
      await connection.settled()
    }
    // Also when the client believes that nothing is open: after an error it knows only later.
    if (this.#preamble.length === 0) await connection.rollBack(rollbackTimeoutMs)
    const isAcknowledged = connection.lost === null
    connection.release()
    return isAcknowledged
  }

  /** Until every call so far has been answered, and its failure is known. */
  async #awaitRunning(): Promise<void> {
    while (this.#running.size > 0) await Promise.allSettled(this.#running)
  }

  readonly #onAbort = (): void => {
    if (this.#abortError !== null || this.#hasEnded()) return
    this.#abortError = abortError(`PostgreSQL '${this.participant}'`, this.#signal)
    this.#failure ??= this.#abortError
    if (this.#connection.pending > 0) this.#connection.cancel()
  }

  /** Makes epochs that are missing and raises those that are lower. Throws 'epoch-outdated' when one is higher. */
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
    if (call.method === 'sql') return this.#send(!isPlainRead(call.parts), async () => this.#methods.sql(call))
    const { table } = call
    const columns = 'rows' in call ? Object.keys(call.rows[0] ?? {}) : [call.column]
    return this.#send(
      call.method !== 'selectIn' && call.method !== 'selectKeys',
      async () => {
        const types = await this.#catalog.get(this.#methods.names.table(table), columns, this.#connection, this.#deadlineMs)
        return this.#methods.statement(call, types)
      },
      table,
    )
  }

  async #control(...texts: string[]): Promise<void> {
    await this.#send(
      false,
      async () => ({ text: texts.at(-1) ?? '', values: [], rows: false, read: () => 0 }),
      undefined,
      texts.slice(0, -1),
    )
  }

  /**
   * Sends in the order of the calls; answers are awaited in between only where
   * the client does not pipeline. Any failure is a vote to abort.
   */
  #send(writes: boolean, buildStatement: () => Promise<Statement>, table?: string, before?: readonly string[]): Promise<Row[] | number> {
    if (this.#state !== 'open') return Promise.reject(this.#closedError())
    const sent = this.#sendQueue.then(async () => {
      this.#assertCanSend('a statement')
      if (writes) this.#wrote = true
      const statement = await buildStatement()
      this.#assertCanSend('a statement')
      const { text, values, rows, earlierValues } = statement
      // The statement of a verb checks the types of its columns itself.
      const locks = table === undefined && values.length > 0 ? this.#lockToken : undefined
      const zone = this.#clientZone
      // Not ahead of what controls savepoints: a transaction that has failed would refuse it.
      const first = before ?? (zone === null ? [] : [setUtcSql])
      const pipelined = this.#pipelined
      const parts = [
        ...(pipelined === null ? this.#takePreamble() : []),
        ...first.map(cachedPart),
        { text, values, cacheable: true, rows, locks },
      ]
      const all =
        earlierValues === undefined
          ? parts
          : parts.toSpliced(-1, 0, ...earlierValues.map((each) => ({ text, values: each, cacheable: false, rows })))
      const message = zone === null ? all : [...all, zone]
      const result = (pipelined?.add(message) ?? this.#connection.sendPipeline(message, 'statement', this.#deadlineMs)).then((results) =>
        earlierValues === undefined
          ? (results[parts.length - 1] ?? noResult)
          : mergeRowResults(results.slice(parts.length - 1, all.length)),
      )
      result.catch(() => undefined)
      return { result, statement }
    })
    this.#sendQueue = sent.then(
      ({ result }) => (this.#connection.pipelined || this.#pipelined !== null ? undefined : result.then(noop, noop)),
      // The failure must be known before a shared message is sent without this statement.
      (error: unknown) => this.#pipelined !== null && this.#fail(error, table),
    )
    const running = sent
      .then(async ({ result, statement }) => {
        try {
          return statement.read(await result)
        } catch (error) {
          throw statement.mapError?.(error) ?? error
        }
      })
      .catch((error: unknown) => {
        throw this.#fail(error, table)
      })
    this.#track(running.then(noop, noop))
    return running
  }

  /** A handler may leave a call unawaited: the branch is held to it all the same. */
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
    if (table !== undefined) this.#catalog.invalidateOnError(error, table)
    return mapped
  }

  #assertOpen(): void {
    if (this.#state !== 'open') throw this.#closedError()
  }

  /** Whether its end was sent, or it was given up. */
  #hasEnded(): boolean {
    return this.#state !== 'open' && this.#state !== 'closing'
  }

  /** Asked right before a message is sent: what has come meanwhile counts. */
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

/** Why a statement was cancelled, with the table at which it was waiting then, if any. */
function withLockedTable(reason: HeadraceError, error: unknown): HeadraceError {
  if (!HeadraceError.is(error) || error.details?.['lockedTable'] === undefined) return reason
  const { database, lockedTable, lockedRow } = error.details
  return new HeadraceError(reason.code, reason.message, {
    details: { ...reason.details, database, lockedTable, lockedRow },
    cause: reason.cause,
  })
}

const timeoutSettingsOf = ({ statementTimeoutMs, lockTimeoutMs }: BranchStart, idleTimeoutMs: number): string[] => [
  `statement_timeout = ${statementTimeoutMs}`,
  `lock_timeout = ${lockTimeoutMs ?? 'default'}`,
  `idle_in_transaction_session_timeout = ${idleTimeoutMs}`,
]
