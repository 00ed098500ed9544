/**
 * A connection to PostgreSQL, as databases, queues and locks use it: a client of `pg`,
 * taken from a pool (`pool.ts`) for one call, one transaction or one listener.
 *
 * What must hold: every query ends within its deadline, for when it passes the
 * connection is destroyed; a connection goes back to its pool only when it is
 * known to be idle, and is neither lost nor read-only; an error between queries
 * ends nobody's process.
 *
 * States: taken → (queries) → released or destroyed. A connection that breaks,
 * or answers too late, is lost: it takes no query any more.
 */
import type { CustomTypesConfig, PoolClient } from 'pg'
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { isConnectionLost, type QueryPhase, isStalePlan, isRefusedAsReadOnly, postgresError, sqlState } from './errors.ts'
import { transientReadOnlyError, readOnlyCheckIntervalMs } from '../read-only-server.ts'
import { requestCancel } from './cancel.ts'
import {
  failedStatements,
  pipelineQueryClassOf,
  sendPipeline,
  recordFailedStatement,
  type PipelineStatement,
  type Result,
} from './pipeline.ts'
import type { PreparedStatements } from './prepared-statements.ts'

/** How long a cancel request may take, in milliseconds; then the connection is destroyed. */
const cancelTimeoutMs = 1_000
/** The server ends a statement by itself; the client waits this much longer for it to say so, in milliseconds. */
export const deadlineGraceMs = 1_000

/** Whether the server takes no writes, whatever this session has set for itself. */
export const serverIsReadOnly = "pg_is_in_recovery() or set_config('default_transaction_read_only', null, true) = 'on'"
const readOnlyQuery: PipelineStatement = { text: `select ${serverIsReadOnly} as read_only`, values: [], cacheable: false, rows: true }
/** A branch leaves its short wait for locks in the session. */
const resetLockTimeout: PipelineStatement = {
  text: "select set_config('lock_timeout', null, true)",
  values: [],
  cacheable: true,
  rows: true,
}

/** What a connection says about its server when it is used for the first time. */
export interface ServerInfo {
  readonly version: number
  readonly preparedMax: number
  /** A pooler is between, which may give each transaction another session: nothing may be left in one. */
  readonly pooled: boolean
  readonly standby: boolean
  /** It takes no writes: a standby, or by a setting. */
  readonly readOnly: boolean
  /** The time zone of the session, before Headrace has set any. */
  readonly zone: string
  /** Of the database, such as UTF8 or WIN1252. */
  readonly encoding: string
}

/** What is known of a client from one use to the next. */
export interface ClientState {
  readonly serverInfo: ServerInfo
  readonly prepared: PreparedStatements
  /** The statement that set its session as it is; null: as the server starts it; empty: not known. */
  settings: string | null
  /** Code of the app has had the client. */
  wasExposed: boolean
  /** By `performance.now()`. */
  readonly connectedAt: number
  /** Until when, by `performance.now()`, its server counts as the one that its address leads to. */
  trustedUntil: number
  /** Tells the connection that has the client now that it has broken. */
  onBroken: ((error?: Error) => void) | null
}

/** What a connection has from its pool. */
export interface ConnectionOptions {
  /** Of the database, in messages. */
  readonly name: string
  /** How values are read. Default: as the client reads them. */
  readonly types?: CustomTypesConfig | undefined
  /** Statements that a connection keeps parsed, unless a pooler is between. */
  readonly statementsMax: number
}

export class PostgresConnection {
  /** The client of `pg`. */
  readonly client: PoolClient
  /** Queries may be sent before the earlier ones are answered. */
  readonly pipelined: boolean
  readonly #name: string
  readonly #types: CustomTypesConfig | undefined
  readonly #statementsMax: number
  readonly #state: ClientState
  readonly #onFinished: (connection: PostgresConnection) => void
  readonly #deadlines: number[] = []
  readonly #idleWaiters = new Set<() => void>()
  #watchdog: (() => void) | null = null
  #lossListener: (() => void) | null = null
  #endListener: (() => void) | null = null
  #lost: HeadraceError | null = null
  #tainted = false
  /** As of when it was taken, so that a new one is trusted however slow its server is. */
  readonly #isTrusted: boolean
  #isReadOnly = false
  #done = false

  constructor(
    { name, types, statementsMax }: ConnectionOptions,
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

  /** Why it takes no queries any more; null while it does. Made when it is asked for: each transaction gives its connection back. */
  get lost(): HeadraceError | null {
    if (this.#lost === null && this.#done)
      this.#lost = new HeadraceError('engine-unavailable', `The connection to PostgreSQL '${this.#name}' was released or closed.`)
    return this.#lost
  }

  /** The server has turned out read-only. Its address may lead to another server by now, and only a new connection gets there. */
  get isReadOnly(): boolean {
    return this.#isReadOnly
  }

  get pending(): number {
    return this.#deadlines.length
  }

  /** The address of this machine, as it reaches the server; null by a socket of the machine itself. */
  get localAddress(): string | null {
    const { connection } = this.client as { readonly connection?: { readonly stream?: { readonly localAddress?: string } } }
    return connection?.stream?.localAddress ?? null
  }

  /** 'T' in a transaction, 'E' in one that failed, 'I' outside; null when the client does not tell. */
  get status(): string | null {
    return (this.client as { getTransactionStatus?: () => string | null }).getTransactionStatus?.() ?? null
  }

  /** Calls `listener` when it is lost. It has one such listener. */
  onLoss(listener: () => void): void {
    this.#lossListener = listener
  }

  /** Calls `listener` when it is released or destroyed. It has one such listener. */
  onEnd(listener: () => void): void {
    this.#endListener = listener
  }

  /** Several statements in one round trip, without parameters: it stops at the first that fails. */
  async script(text: string, phase: QueryPhase, deadlineMs: number): Promise<Result[]> {
    const results = await this.#runWithDeadline(text, phase, deadlineMs, () => this.#send({ text, types: this.#types }))
    return Array.isArray(results) ? results : [results]
  }

  /** One statement with parameters. */
  query(text: string, values: readonly unknown[], phase: QueryPhase, deadlineMs: number): Promise<Result> {
    // The extended protocol takes one statement only, also when there are no parameters.
    const query = { text, values, types: this.#types, queryMode: 'extended' }
    return this.#runWithDeadline(text, phase, deadlineMs, () => this.#send(query)) as Promise<Result>
  }

  /** Several statements with parameters in one round trip; it stops at the first that fails. Results in their order. */
  async sendPipeline(parts: readonly PipelineStatement[], phase: QueryPhase, deadlineMs: number): Promise<Result[]> {
    const { client } = this
    const PipelineQuery = pipelineQueryClassOf(client)
    const statement = parts.at(parts.at(-1)?.isAuxiliary ? -2 : -1)?.text ?? ''
    const send = (): Promise<Result[]> =>
      PipelineQuery === null
        ? this.#sendOneByOne(parts)
        : sendPipeline(client, PipelineQuery, parts, this.#state.prepared, this.#statementsMax, this.#types)
    return (await this.#runWithDeadline(statement, phase, deadlineMs, send)) as Result[]
  }

  /** A flight outside of branches. Null: its server has turned read-only and may lack the last writes, so ask over another connection. */
  async read(parts: readonly PipelineStatement[], phase: QueryPhase, deadlineMs: number): Promise<Result[] | null> {
    const checkedAt = performance.now()
    const ahead = [...(this.#isTrusted ? [] : [readOnlyQuery]), ...(this.#state.settings === null ? [] : [resetLockTimeout])]
    const results = await this.sendPipeline([...ahead, ...parts], phase, deadlineMs)
    if (!this.#isTrusted) {
      if (this.#recordReadOnly(results)) return null
      this.#state.trustedUntil = checkedAt + readOnlyCheckIntervalMs
    }
    return results.slice(ahead.length)
  }

  /** Asks whether the server has turned read-only: a connection that does not write hears of it in no other way. */
  async checkReadOnly(deadlineMs: number): Promise<boolean> {
    return this.#recordReadOnly(await this.sendPipeline([readOnlyQuery], 'call', deadlineMs))
  }

  /** Undoes the open transaction, if need be by closing the connection. Never rejects. */
  rollBack(deadlineMs: number): Promise<unknown> {
    return this.lost === null ? this.script('rollback', 'call', deadlineMs).catch(() => this.destroy()) : Promise.resolve()
  }

  /** Sets the session once, until another text is asked for. Settings that the app changes through its client are set again. */
  async applySettings(settings: string, deadlineMs: number): Promise<void> {
    if (this.#state.settings === settings) return
    await this.script(settings, 'statement', deadlineMs)
    this.#state.settings = settings
  }

  /** Whoever gets the client may set the session otherwise. */
  invalidateSettings(): void {
    // Not null: what a branch has set is there still.
    this.#state.settings &&= ''
    this.#state.wasExposed = true
  }

  /** Its session may have lost what it was given when it was opened. */
  get wasExposed(): boolean {
    return this.#state.wasExposed
  }

  #recordReadOnly([result]: readonly Result[]): boolean {
    this.#isReadOnly ||= result?.rows[0]?.['read_only'] === true
    return this.#isReadOnly
  }

  /** For clients that take one statement at a time. What is cancelled ends there, as it would in one message. */
  async #sendOneByOne(parts: readonly PipelineStatement[]): Promise<Result[]> {
    const results: Result[] = []
    try {
      for (const { text, values } of parts) {
        if (this.#tainted) throw cancelledError(this.#name)
        results.push((await this.#send({ text, values, types: this.#types, queryMode: 'extended' })) as Result)
      }
    } catch (error) {
      recordFailedStatement(error, parts[results.length])
      throw error
    }
    return results
  }

  #send(query: object): Promise<Result | Result[]> {
    return this.client.query(query as never) as unknown as Promise<Result | Result[]>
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
      return await send()
    } catch (error) {
      // The words of the deadline rather than those of the socket that it closed; but a commit stays unknown.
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
      const translated = postgresError(
        this.#name,
        error,
        failedPhase,
        failedPhase === 'statement' || failedPhase === 'read' ? statement : undefined,
      )
      if (isConnectionLost(error)) this.#markLost(postgresError(this.#name, error, 'statement'))
      // Where queries read, it is the session that is read-only.
      if (!isRefusedAsReadOnly(error) || phase === 'read') throw translated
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

  /** Resolves when nothing is under way. */
  async settled(): Promise<void> {
    if (this.#deadlines.length > 0) await new Promise<void>((resolve) => this.#idleWaiters.add(resolve))
  }

  /**
   * Asks the server to end the statement under way. The request goes another
   * way and may come late, so the connection is not used by anybody afterwards;
   * when nothing ends within a second, it is destroyed.
   */
  cancel(): void {
    if (this.#done || this.#lost !== null || this.#tainted) return
    this.#tainted = true
    requestCancel(this.client, cancelTimeoutMs, this.serverInfo.pooled)
    detach(withTimeout(this.settled(), cancelTimeoutMs, () => this.#markLost(timeoutError(this.#name))))
  }

  /** Back to the pool when it is idle and clean; else it is closed. */
  release(): void {
    if (this.#done) return
    if (this.#lost !== null || this.#tainted || this.#isReadOnly || this.#deadlines.length > 0 || (this.status ?? 'I') !== 'I') {
      this.destroy()
      return
    }
    this.#finish()
    this.client.release()
  }

  /** Closes it, whatever it is doing; the server then undoes what is not committed or prepared. */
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
    // Once it is given back, others may have it.
    if (this.#done || this.#lost !== null) return
    this.#lost = error
    destroySocket(this.client)
    this.#lossListener?.()
  }

  /** The deadline of the oldest query runs from when it is the oldest. */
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

/** Closes the socket. The client itself would wait for answers that are under way, and for the server to close its side. */
export function destroySocket(client: object): void {
  const { connection } = client as { readonly connection?: { readonly stream?: { destroy(): void } } }
  connection?.stream?.destroy()
}

/** How much its server has sent; undefined when the client does not tell. */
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
