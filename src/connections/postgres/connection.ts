/**
 * A PostgreSQL connection for databases, queues and locks. It wraps a `pg` client that is acquired from a pool
 * (`connection-pool.ts`) for one call, one transaction or one listener.
 *
 * Invariants:
 * - Every query finishes within its deadline, because the connection is destroyed when the deadline expires.
 * - A connection returns to its pool only if it is known to be idle, and is neither lost nor read-only.
 * - An error between queries never crashes the process.
 *
 * States: acquired → (queries) → released or destroyed. A connection that breaks or responds too late is *lost*, and
 * accepts no more queries.
 */
import type { CustomTypesConfig, PoolClient } from 'pg'
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { isConnectionLost, type QueryPhase, isStalePlan, isRefusedAsReadOnly, postgresError, sqlState, versionCheck } from './errors.ts'
import { transientReadOnlyError, readOnlyCheckIntervalMs } from '../read-only-server.ts'
import { requestCancel } from './cancel.ts'
import { type Lookalike, withLookalikeNote } from './lookalikes.ts'
import { isUtc, sendInZone } from './original-zone.ts'
import {
  failedStatements,
  pipelineQueryClassOf,
  sendPipeline,
  recordFailedStatement,
  type PipelineStatement,
  type Result,
} from './pipeline.ts'
import type { PreparedStatements } from './prepared-statements.ts'
import { builtInTypes, queryAsText } from './result-parsing.ts'

/** How long a cancel request may take before the connection is destroyed. */
const cancelTimeoutMs = 1_000
/** The server enforces the statement timeout itself. The client waits this much longer, so that the error can arrive. */
export const deadlineGraceMs = 1_000

/** A SQL condition that is true if the server is read-only, regardless of this session's own settings. */
export const serverIsReadOnly = "pg_is_in_recovery() or set_config('default_transaction_read_only', null, true) = 'on'"
const readOnlyQuery: PipelineStatement = { text: `select ${serverIsReadOnly} as read_only`, values: [], cacheable: false, rows: true }
/** Resets `lock_timeout`, because a transaction branch leaves its short lock timeout set in the session. */
const resetLockTimeout: PipelineStatement = {
  text: "select set_config('lock_timeout', null, true)",
  values: [],
  cacheable: true,
  rows: true,
}

/** The properties of the server, which are read when a connection is used for the first time. */
export interface ServerInfo {
  readonly version: number
  readonly preparedMax: number
  /** True if a pooler or a proxy has replaced the id of the server process. Cancel requests then depend on that program. */
  readonly proxied: boolean
  /** True if a pooler may run each transaction in a different session, so that no state may be left in a session. */
  readonly pooled: boolean
  readonly standby: boolean
  /** True if the server accepts no writes, because it is a standby or is configured as read-only. */
  readonly readOnly: boolean
  /** The session's time zone before Headrace changes it. */
  readonly zone: string
  /** The database's character encoding, such as UTF8 or WIN1252. */
  readonly encoding: string
  /** The name of the engine if the server only uses PostgreSQL's protocol, and null if it is PostgreSQL. */
  readonly lookalike: Lookalike | null
}

/** The state of a `pg` client that persists from one checkout to the next. */
export interface ClientState {
  readonly serverInfo: ServerInfo
  readonly prepared: PreparedStatements
  /** The SQL that applied the session's settings. Null for the server's defaults, and '' if the settings are unknown. */
  settings: string | null
  /** True if app code has had direct access to the `pg` client. */
  wasExposed: boolean
  /** A `performance.now()` time. */
  readonly connectedAt: number
  /** The `performance.now()` time until which the connection assumes that no switchover has replaced its server. */
  trustedUntil: number
  /** Notifies the `PostgresConnection` that currently holds the client. */
  onBroken: ((error?: Error) => void) | null
}

export interface ConnectionOptions {
  /** The name of the database in error messages. */
  readonly name: string
  /** The parsers for result values. Default: `builtInTypes`. The parsers of the `pg` client are never used. */
  readonly types?: CustomTypesConfig | undefined
  /** The maximum number of prepared statements that a connection caches. Behind a pooler, no statements are cached. */
  readonly statementsMax: number
}

const textRows = { rowMode: 'array', types: { getTypeParser: () => String } }

export class PostgresConnection {
  readonly client: PoolClient
  /** True if a query can be sent before the responses to earlier queries have arrived. */
  readonly pipelined: boolean
  readonly #name: string
  readonly #types: CustomTypesConfig
  readonly #statementsMax: number
  readonly #state: ClientState
  readonly #onFinished: (connection: PostgresConnection) => void
  readonly #deadlines: number[] = []
  readonly #idleWaiters = new Set<() => void>()
  #lastCall: Promise<unknown> = Promise.resolve()
  #watchdog: (() => void) | null = null
  #lossListener: (() => void) | null = null
  #endListener: (() => void) | null = null
  #lost: HeadraceError | null = null
  #tainted = false
  /**
   * True if reads can skip the periodic check that the server has not become read-only. It is computed when the
   * connection is acquired, so that a new connection skips the check even if its server is slow.
   */
  readonly #isTrusted: boolean
  #isReadOnly = false
  #done = false

  constructor(
    { name, types = builtInTypes, statementsMax }: ConnectionOptions,
    client: PoolClient,
    state: ClientState,
    onFinished: (connection: PostgresConnection) => void,
  ) {
    this.#name = name
    this.#types = types
    this.#statementsMax = state.serverInfo.pooled ? 0 : statementsMax
    this.client = client
    this.#state = state
    this.pipelined = client.pipeline === true && pipelineQueryClassOf(client) !== null
    this.#onFinished = onFinished
    this.#isTrusted = performance.now() < state.trustedUntil
    state.onBroken = this.#onBroken
  }

  get serverInfo(): ServerInfo {
    return this.#state.serverInfo
  }

  /** Null while the connection is usable. The error for a released connection is lazy, because every transaction releases one. */
  get lost(): HeadraceError | null {
    if (this.#lost === null && this.#done)
      this.#lost = new HeadraceError('engine-unavailable', `The connection to PostgreSQL '${this.#name}' was released or closed.`)
    return this.#lost
  }

  /** The address of a read-only server may already point to another server, which only a new connection can reach. */
  get isReadOnly(): boolean {
    return this.#isReadOnly
  }

  get pending(): number {
    return this.#deadlines.length
  }

  /** Null for a Unix domain socket. */
  get localAddress(): string | null {
    const { connection } = this.client as { readonly connection?: { readonly stream?: { readonly localAddress?: string } } }
    return connection?.stream?.localAddress ?? null
  }

  /** 'T' in a transaction, 'E' in a failed one, and 'I' outside. Null if the `pg` client does not report the status. */
  get status(): string | null {
    return (this.client as { getTransactionStatus?: () => string | null }).getTransactionStatus?.() ?? null
  }

  /** Replaces any previous listener. */
  onLoss(listener: () => void): void {
    this.#lossListener = listener
  }

  /** `listener` is called when the connection is released or destroyed. It replaces any previous listener. */
  onEnd(listener: () => void): void {
    this.#endListener = listener
  }

  /** Runs several statements without parameters in one round trip. Execution stops at the first statement that fails. */
  async script(text: string, phase: QueryPhase, deadlineMs: number): Promise<Result[]> {
    const results = await this.#runWithDeadline(text, phase, deadlineMs, () => queryAsText(this.client, { text, types: this.#types }))
    return Array.isArray(results) ? results : [results]
  }

  query(text: string, values: readonly unknown[], phase: QueryPhase, deadlineMs: number): Promise<Result> {
    return this.#runWithDeadline(text, phase, deadlineMs, () => this.#send(text, values)) as Promise<Result>
  }

  /** Runs several statements with parameters in one round trip. Execution stops at the first statement that fails. */
  async sendPipeline(parts: readonly PipelineStatement[], phase: QueryPhase, deadlineMs: number): Promise<Result[]> {
    const { zone } = this.serverInfo
    const inZone = parts.findIndex(({ inOriginalZone }) => inOriginalZone)
    if (inZone >= 0 && !isUtc(zone)) return sendInZone(zone, parts, inZone, (all) => this.sendPipeline(all, phase, deadlineMs))
    const { client } = this
    const PipelineQuery = pipelineQueryClassOf(client)
    const statement = parts.findLast(({ isAuxiliary }) => isAuxiliary === undefined)?.text ?? ''
    const send = (): Promise<Result[]> =>
      PipelineQuery === null
        ? this.#sendOneByOne(parts)
        : sendPipeline(client, PipelineQuery, parts, this.#state.prepared, this.#statementsMax, this.#types)
    return (await this.#runWithDeadline(statement, phase, deadlineMs, send)) as Result[]
  }

  /**
   * Runs a pipeline of statements outside any transaction branch. Returns null if the server has become read-only and
   * may lack the latest writes. The caller must then retry on another connection. The statements of `begin` are sent
   * first, because PostgreSQL accepts an isolation level only before the first query.
   */
  async read(
    parts: readonly PipelineStatement[],
    phase: QueryPhase,
    deadlineMs: number,
    begin: readonly PipelineStatement[] = [],
  ): Promise<Result[] | null> {
    const checkedAt = performance.now()
    const ahead = [...(this.#isTrusted ? [] : [readOnlyQuery]), ...(this.#state.settings === null ? [] : [resetLockTimeout])]
    const results = (await this.sendPipeline([...begin, ...ahead, ...parts], phase, deadlineMs)).slice(begin.length)
    if (!this.#isTrusted) {
      if (this.#recordReadOnly(results)) return null
      this.#state.trustedUntil = checkedAt + readOnlyCheckIntervalMs
    }
    return results.slice(ahead.length)
  }

  /** A connection that never writes has no other way to detect that its server has become read-only. */
  async checkReadOnly(deadlineMs: number): Promise<boolean> {
    return this.#recordReadOnly(await this.sendPipeline([readOnlyQuery], 'call', deadlineMs))
  }

  /** Closes the connection if ROLLBACK fails. Never rejects. */
  rollBack(deadlineMs: number): Promise<unknown> {
    return this.lost === null ? this.script('rollback', 'call', deadlineMs).catch(() => this.destroy()) : Promise.resolve()
  }

  /** Does nothing if the session already has these settings, unless the app may have changed them through the `pg` client. */
  async applySettings(settings: string, deadlineMs: number): Promise<void> {
    if (this.#state.settings === settings) return
    await this.script(settings, 'statement', deadlineMs)
    this.#state.settings = settings
  }

  /** Marks the session's settings as unknown, because app code that gets the `pg` client may change them. */
  invalidateSettings(): void {
    // The settings are unknown, and not the server's defaults, because those of a branch are still in the session.
    this.#state.settings &&= ''
    this.#state.wasExposed = true
  }

  /** Marks the session's settings as unknown, so that `applySettings` applies them again. */
  forgetSettings(): void {
    this.#state.settings &&= ''
  }

  /** True if app code has had access to the client. The session may then have lost the settings that it got when it was opened. */
  get wasExposed(): boolean {
    return this.#state.wasExposed
  }

  #recordReadOnly([result]: readonly Result[]): boolean {
    this.#isReadOnly ||= result?.rows[0]?.['read_only'] === true
    return this.#isReadOnly
  }

  /** For clients without pipelines. After a cancellation the remaining statements are not sent, as a pipeline would skip them. */
  async #sendOneByOne(parts: readonly PipelineStatement[]): Promise<Result[]> {
    const results: Result[] = []
    try {
      for (const { text, values, rows } of parts) {
        if (this.#tainted) throw cancelledError(this.#name)
        results.push(await this.#send(text, values, rows === 'text' ? textRows : {}))
      }
    } catch (error) {
      recordFailedStatement(error, parts[results.length])
      throw error
    }
    return results
  }

  #send(text: string, values: readonly unknown[], format = {}): Promise<Result> {
    // Force the extended protocol even if there are no parameters, because that protocol accepts only a single statement.
    return queryAsText(this.client, { text, values, types: this.#types, queryMode: 'extended', ...format })
  }

  async #runWithDeadline(
    text: string,
    phase: QueryPhase,
    deadlineMs: number,
    send: () => Promise<Result | Result[]>,
  ): Promise<Result | Result[]> {
    const alreadyLost = this.lost
    if (alreadyLost !== null) throw alreadyLost
    this.#deadlines.push(deadlineMs)
    if (this.#deadlines.length === 1) this.#restartWatchdog()
    try {
      return await (phase === 'call' && this.serverInfo.proxied ? this.#afterLastCall(send) : send())
    } catch (error) {
      // If the deadline closed the socket, report the timeout and not the socket error. The result of a COMMIT is then unknown.
      const lostError = this.lost
      if (lostError?.code === 'engine-timeout') {
        if (phase === 'commit')
          throw new HeadraceError(
            'transaction-unknown',
            `PostgreSQL '${this.#name}' did not answer COMMIT in time. The marker of the transaction shows whether it committed.`,
            { details: { database: this.#name }, cause: error },
          )
        throw lostError
      }
      if (isStalePlan(error)) this.#state.prepared.invalidatePlans()
      if (sqlState(error) === '26000') this.#state.prepared.markAllUnconfirmed()
      const part = failedStatements.get(error as object)
      const [failedPhase, statement] = part?.phase === undefined ? [phase, text] : [part.phase, part.text]
      // The server keeps a plan with or without its policies when a role gains or loses BYPASSRLS.
      if (statement?.startsWith(versionCheck) === true) this.#state.prepared.invalidatePlans()
      const translated = postgresError(
        this.#name,
        error,
        failedPhase,
        failedPhase === 'statement' || failedPhase === 'read' ? statement : undefined,
      )
      if (isConnectionLost(error)) this.#markLost(postgresError(this.#name, error, 'statement'))
      // In the 'read' phase of queries, the session is deliberately read-only, so a refused write says nothing about the server.
      if (!isRefusedAsReadOnly(error) || phase === 'read') throw withLookalikeNote(translated, this.serverInfo.lookalike)
      this.#isReadOnly = true
      throw transientReadOnlyError(translated)
    } finally {
      this.#deadlines.shift()
      this.#restartWatchdog()
      if (this.#deadlines.length === 0) {
        for (const wake of this.#idleWaiters) wake()
        this.#idleWaiters.clear()
      }
    }
  }

  /** A call is usually a transaction of its own. Behind any proxy, calls therefore take turns, whatever the kind of client. */
  #afterLastCall<T>(send: () => Promise<T>): Promise<T> {
    const answer = this.pending === 1 ? send() : this.#lastCall.then(send)
    this.#lastCall = answer.catch(() => undefined)
    return answer
  }

  async settled(): Promise<void> {
    if (this.#deadlines.length > 0) await new Promise<void>((resolve) => this.#idleWaiters.add(resolve))
  }

  /**
   * Requests that the server cancel the running statement. The request travels on a separate connection and may arrive
   * late, so this connection is never reused. If the statement has not stopped within one second, the connection is
   * destroyed.
   */
  cancel(): void {
    if (this.#done || this.#lost !== null || this.#tainted) return
    this.#tainted = true
    requestCancel(this.client, cancelTimeoutMs, this.serverInfo.proxied)
    detach(withTimeout(this.settled(), cancelTimeoutMs, () => this.#markLost(timeoutError(this.#name))))
  }

  /** Returns the connection to its pool if it is idle and in a clean state, and closes it otherwise. */
  release(): void {
    if (this.#done) return
    if (this.#lost !== null || this.#tainted || this.#isReadOnly || this.#deadlines.length > 0 || (this.status ?? 'I') !== 'I') {
      this.destroy()
      return
    }
    this.#finish()
    this.client.release()
  }

  /** Closes the connection even if a query is running. The server rolls back a transaction that is not committed or prepared. */
  destroy(): void {
    if (this.#done) return
    this.#finish()
    this.client.release(true)
    destroySocket(this.client)
  }

  readonly #onBroken = (error?: Error): void => {
    this.#markLost(postgresError(this.#name, error ?? new Error('the connection ended'), 'statement'))
  }

  #markLost(error: HeadraceError): void {
    // After its release, the client may already be in use by another caller, so its socket must not be destroyed.
    if (this.#done || this.#lost !== null) return
    this.#lost = error
    destroySocket(this.client)
    this.#lossListener?.()
  }

  /** Only the oldest pending query is timed. A query's timeout starts when all earlier queries have finished. */
  #restartWatchdog(): void {
    this.#watchdog?.()
    this.#watchdog = null
    const [deadlineMs] = this.#deadlines
    if (deadlineMs !== undefined) this.#watchdog = ioTimeout(deadlineMs, () => this.#markLost(timeoutError(this.#name, deadlineMs)))
  }

  #finish(): void {
    this.#done = true
    this.#watchdog?.()
    this.#state.onBroken = null
    this.#onFinished(this)
    this.#endListener?.()
  }
}

/** Closing the `pg` client normally would wait for pending responses, and for the server to close its side. */
export function destroySocket(client: object): void {
  const { connection } = client as { readonly connection?: { readonly stream?: { destroy(): void } } }
  connection?.stream?.destroy()
}

/** Returns undefined if the client does not expose that number. */
export function bytesReadBy(client: object): number | undefined {
  return (client as { readonly connection?: { readonly stream?: { readonly bytesRead?: number } } }).connection?.stream?.bytesRead
}

const cancelledError = (name: string): HeadraceError =>
  new HeadraceError(
    'engine-timeout',
    `PostgreSQL '${name}' was asked to cancel a statement, so no further statement is sent on this connection.`,
    {
      details: { database: name },
    },
  )

const timeoutError = (name: string, deadlineMs?: number): HeadraceError =>
  new HeadraceError(
    'engine-timeout',
    deadlineMs === undefined
      ? `PostgreSQL '${name}' did not stop a statement that was cancelled; the connection is closed.`
      : `PostgreSQL '${name}' did not answer within ${deadlineMs} ms; the connection is closed.`,
    { details: { database: name } },
  )
