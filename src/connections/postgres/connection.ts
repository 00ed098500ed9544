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
import { answerLimit } from '../../std/async/io-timeout.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { within } from '../../std/async/timeout.ts'
import { connectionLost, type Doing, isPlanTrouble, isRefusedAsReadOnly, postgresError, sqlState } from './errors.ts'
import { readOnlyNow, trustedMs } from '../read-only-server.ts'
import { requestCancel } from './cancel.ts'
import { failedParts, flightClassOf, fly, noteFailedPart, type Part, type Result } from './pipeline.ts'
import type { PreparedStatements } from './prepared-statements.ts'

/** How long a cancel request may take, in milliseconds; then the connection is destroyed. */
const cancelTimeoutMs = 1_000
/** The server ends a statement by itself; the client waits this much longer for it to say so, in milliseconds. */
export const deadlineGraceMs = 1_000

/** Whether the server takes no writes, whatever this session has set for itself. */
export const serverIsReadOnly = "pg_is_in_recovery() or set_config('default_transaction_read_only', null, true) = 'on'"
const askReadOnly: Part = { text: `select ${serverIsReadOnly} as read_only`, values: [], keep: false, rows: true }
/** A branch leaves its short wait for locks in the session. */
const waitForLocks: Part = { text: "select set_config('lock_timeout', null, true)", values: [], keep: true, rows: true }

/** What a connection says about its server when it is used for the first time. */
export interface Greeting {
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
export interface Memory {
  readonly greeting: Greeting
  readonly prepared: PreparedStatements
  /** The statement that set its session as it is; null: as the server starts it; empty: not known. */
  settings: string | null
  /** Code of the app has had the client. */
  wasLent: boolean
  /** By `performance.now()`. */
  readonly greetedAt: number
  /** Until when, by `performance.now()`, its server counts as the one that its address leads to. */
  trustedUntil: number
  /** Tells the connection that has the client now that it has broken. */
  broke: ((error?: Error) => void) | null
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
  readonly #memory: Memory
  readonly #over: (connection: PostgresConnection) => void
  readonly #deadlines: number[] = []
  readonly #idle = new Set<() => void>()
  #watchdog: (() => void) | null = null
  #atLoss: (() => void) | null = null
  #atEnd: (() => void) | null = null
  #lost: HeadraceError | null = null
  #tainted = false
  /** As of when it was taken, so that a new one is trusted however slow its server is. */
  readonly #isTrusted: boolean
  #isReadOnly = false
  #done = false

  constructor(
    { name, types, statementsMax }: ConnectionOptions,
    client: PoolClient,
    memory: Memory,
    over: (connection: PostgresConnection) => void,
  ) {
    this.#name = name
    this.#types = types
    this.#statementsMax = memory.greeting.pooled ? 0 : statementsMax
    this.client = client
    this.#memory = memory
    this.pipelined = client.pipeline === true && flightClassOf(client) !== null
    this.#over = over
    this.#isTrusted = performance.now() < memory.trustedUntil
    memory.broke = this.#broke
  }

  get greeting(): Greeting {
    return this.#memory.greeting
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

  /** Calls `tell` when it is lost. It has one such listener. */
  atLoss(tell: () => void): void {
    this.#atLoss = tell
  }

  /** Calls `tell` when it is released or destroyed. It has one such listener. */
  atEnd(tell: () => void): void {
    this.#atEnd = tell
  }

  /** Several statements in one round trip, without parameters: it stops at the first that fails. */
  async script(text: string, doing: Doing, deadlineMs: number): Promise<Result[]> {
    const results = await this.#within(text, doing, deadlineMs, () => this.#sent({ text, types: this.#types }))
    return Array.isArray(results) ? results : [results]
  }

  /** One statement with parameters. */
  query(text: string, values: readonly unknown[], doing: Doing, deadlineMs: number): Promise<Result> {
    // The extended protocol takes one statement only, also when there are no parameters.
    const query = { text, values, types: this.#types, queryMode: 'extended' }
    return this.#within(text, doing, deadlineMs, () => this.#sent(query)) as Promise<Result>
  }

  /** Several statements with parameters in one round trip; it stops at the first that fails. Results in their order. */
  async flight(parts: readonly Part[], doing: Doing, deadlineMs: number): Promise<Result[]> {
    const { client } = this
    const Flight = flightClassOf(client)
    const said = parts.at(parts.at(-1)?.isAside ? -2 : -1)?.text ?? ''
    const send = (): Promise<Result[]> =>
      Flight === null ? this.#oneByOne(parts) : fly(client, Flight, parts, this.#memory.prepared, this.#statementsMax, this.#types)
    return (await this.#within(said, doing, deadlineMs, send)) as Result[]
  }

  /** A flight outside of branches. Null: its server has turned read-only and may lack the last writes, so ask over another connection. */
  async read(parts: readonly Part[], doing: Doing, deadlineMs: number): Promise<Result[] | null> {
    const askedAt = performance.now()
    const ahead = [...(this.#isTrusted ? [] : [askReadOnly]), ...(this.#memory.settings === null ? [] : [waitForLocks])]
    const results = await this.flight([...ahead, ...parts], doing, deadlineMs)
    if (!this.#isTrusted) {
      if (this.#noteReadOnly(results)) return null
      this.#memory.trustedUntil = askedAt + trustedMs
    }
    return results.slice(ahead.length)
  }

  /** Asks whether the server has turned read-only: a connection that does not write hears of it in no other way. */
  async askReadOnly(deadlineMs: number): Promise<boolean> {
    return this.#noteReadOnly(await this.flight([askReadOnly], 'call', deadlineMs))
  }

  /** Undoes the open transaction, if need be by closing the connection. Never rejects. */
  rollBack(deadlineMs: number): Promise<unknown> {
    return this.lost === null ? this.script('rollback', 'call', deadlineMs).catch(() => this.destroy()) : Promise.resolve()
  }

  /** Sets the session once, until another text is asked for. Settings that the app changes through its client are set again. */
  async settle(settings: string, deadlineMs: number): Promise<void> {
    if (this.#memory.settings === settings) return
    await this.script(settings, 'statement', deadlineMs)
    this.#memory.settings = settings
  }

  /** Whoever gets the client may set the session otherwise. */
  unsettle(): void {
    // Not null: what a branch has set is there still.
    this.#memory.settings &&= ''
    this.#memory.wasLent = true
  }

  /** Its session may have lost what it was given when it was opened. */
  get wasLent(): boolean {
    return this.#memory.wasLent
  }

  #noteReadOnly([answer]: readonly Result[]): boolean {
    this.#isReadOnly ||= answer?.rows[0]?.['read_only'] === true
    return this.#isReadOnly
  }

  /** For clients that take one statement at a time. What is cancelled ends there, as it would in one message. */
  async #oneByOne(parts: readonly Part[]): Promise<Result[]> {
    const results: Result[] = []
    try {
      for (const { text, values } of parts) {
        if (this.#tainted) throw cancelled(this.#name)
        results.push((await this.#sent({ text, values, types: this.#types, queryMode: 'extended' })) as Result)
      }
    } catch (error) {
      noteFailedPart(error, parts[results.length])
      throw error
    }
    return results
  }

  #sent(query: object): Promise<Result | Result[]> {
    return this.client.query(query as never) as unknown as Promise<Result | Result[]>
  }

  async #within(text: string, doing: Doing, deadlineMs: number, send: () => Promise<Result | Result[]>): Promise<Result | Result[]> {
    const before = this.lost
    if (before !== null) throw before
    this.#deadlines.push(deadlineMs)
    if (this.#deadlines.length === 1) this.#watch()
    try {
      return await send()
    } catch (error) {
      // The words of the deadline rather than those of the socket that it closed; but a commit stays unknown.
      const late = this.lost
      if (late?.code === 'engine-timeout') {
        if (doing === 'commit')
          throw new HeadraceError(
            'transaction-unknown',
            `PostgreSQL '${this.#name}' did not answer COMMIT in time. The marker of the transaction shows whether it committed.`,
            { details: { database: this.#name }, cause: error },
          )
        throw late
      }
      if (isPlanTrouble(error)) this.#memory.prepared.renewPlans()
      if (sqlState(error) === '26000') this.#memory.prepared.doubtAll()
      const part = failedParts.get(error as object)
      const [what, said] = part?.doing === undefined ? [doing, text] : [part.doing, part.text]
      const known = postgresError(this.#name, error, what, what === 'statement' || what === 'read' ? said : undefined)
      if (connectionLost(error)) this.#lose(postgresError(this.#name, error, 'statement'))
      // Where queries read, it is the session that is read-only.
      if (!isRefusedAsReadOnly(error) || doing === 'read') throw known
      this.#isReadOnly = true
      throw readOnlyNow(known)
    } finally {
      this.#deadlines.shift()
      this.#watch()
      if (this.#deadlines.length === 0) {
        for (const wake of this.#idle) wake()
        this.#idle.clear()
      }
    }
  }

  /** Resolves when nothing is under way. */
  async settled(): Promise<void> {
    if (this.#deadlines.length > 0) await new Promise<void>((resolve) => this.#idle.add(resolve))
  }

  /**
   * Asks the server to end the statement under way. The request goes another
   * way and may come late, so the connection is not used by anybody afterwards;
   * when nothing ends within a second, it is destroyed.
   */
  cancel(): void {
    if (this.#done || this.#lost !== null || this.#tainted) return
    this.#tainted = true
    requestCancel(this.client, cancelTimeoutMs, this.greeting.pooled)
    detach(within(this.settled(), cancelTimeoutMs, () => this.#lose(late(this.#name))))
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
    cutOff(this.client)
  }

  readonly #broke = (error?: Error): void => {
    this.#lose(postgresError(this.#name, error ?? new Error('the connection ended'), 'statement'))
  }

  #lose(why: HeadraceError): void {
    // Once it is given back, others may have it.
    if (this.#done || this.#lost !== null) return
    this.#lost = why
    cutOff(this.client)
    this.#atLoss?.()
  }

  /** The deadline of the oldest query runs from when it is the oldest. */
  #watch(): void {
    this.#watchdog?.()
    this.#watchdog = null
    const [deadlineMs] = this.#deadlines
    if (deadlineMs !== undefined) this.#watchdog = answerLimit(deadlineMs, () => this.#lose(late(this.#name, deadlineMs)))
  }

  #finish(): void {
    this.#done = true
    this.#watchdog?.()
    this.#memory.broke = null
    this.#over(this)
    this.#atEnd?.()
  }
}

/** Closes the socket. The client itself would wait for answers that are under way, and for the server to close its side. */
export function cutOff(client: object): void {
  const { connection } = client as { readonly connection?: { readonly stream?: { destroy(): void } } }
  connection?.stream?.destroy()
}

/** How much its server has sent; undefined when the client does not tell. */
export function bytesReadBy(client: object): number | undefined {
  return (client as { readonly connection?: { readonly stream?: { readonly bytesRead?: number } } }).connection?.stream?.bytesRead
}

const cancelled = (name: string): HeadraceError =>
  new HeadraceError(
    'engine-timeout',
    `PostgreSQL '${name}' was asked to cancel a statement, so no further statement is sent on this connection.`,
    {
      details: { database: name },
    },
  )

const late = (name: string, deadlineMs?: number): HeadraceError =>
  new HeadraceError(
    'engine-timeout',
    deadlineMs === undefined
      ? `PostgreSQL '${name}' did not stop a statement that was cancelled; the connection is closed.`
      : `PostgreSQL '${name}' did not answer within ${deadlineMs} ms; the connection is closed.`,
    { details: { database: name } },
  )
