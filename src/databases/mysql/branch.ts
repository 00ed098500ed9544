/**
 * A branch: the part of a transaction that runs in one MySQL or MariaDB database,
 * as an XA transaction on one connection.
 *
 * States: open → closing (its end was asked for: it waits for the calls so far) →
 * ending (its last statements are on their way) → prepared (the connection stays
 * with the participant, which ends the branch on it, or lets it go) or ended
 * (committed, aborted, lost).
 *
 * What must hold:
 * - A statement that failed is a vote to abort. After a lock wait timeout the
 *   server would prepare what the branch did before; after a deadlock it has
 *   undone the branch, and a statement after that would be outside of it.
 * - A savepoint from before the statement rescues a branch from a lock wait
 *   timeout, and not from a deadlock.
 * - The marker is the last thing written before XA END.
 * - XA START goes in one call with the first statement, where the pool takes
 *   several in one: the server stops at the first that fails.
 * - Nothing is sent once the branch has ended: a verb of several statements stops
 *   where it is.
 * - Calls on the database are sent one after the other; the end of the branch
 *   waits for those that nobody awaited, and is held to their failures.
 */
import type { Database, Row } from '../contract.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import type { Branch, BranchStart, Decision } from '../participant-contract.ts'
import { databaseOf, type MethodCall } from '../sql/method-calls.ts'
import { scopedClient, mysqlMethods } from '../../connections/scoped-client.ts'
import { errno, errnoOf } from '../../connections/mysql/errors.ts'
import type { Layout } from './system-tables/layout.ts'
import { decisionInsert, markerInsert, xidOf } from './system-tables/statements.ts'
import type { Result } from '../../connections/mysql/results.ts'
import type { Quote } from './methods/values.ts'
import type { Connection, RunOptions } from '../../connections/mysql/connection.ts'
import { DatabaseMethods, type DatabaseMethodsOptions } from './methods/methods.ts'

/** How long the end of an aborted branch may take before its connection is closed, in milliseconds. */
const abortTimeoutMs = 2_000
/** The shortest wait for a row that is worth a KILL and a new connection when it runs out, in milliseconds. */
const rowWaitMsMin = 100

/** Errors after which the server has undone the whole branch. */
const rolledBackErrnos = new Set<number>([errno.xidTaken, errno.deadlock, errno.xaDeadlock, errno.xaTimedOut, errno.xaRolledBack])

/**
 * Errors that come before XA COMMIT in the statements of a commit, or with which
 * XA COMMIT says that it has undone the branch. After any other, only the marker tells.
 */
const notCommittedErrnos = new Set<number>([
  errno.duplicateKey,
  errno.unknownColumn,
  errno.noSuchTable,
  errno.lockWaitTimeout,
  ...rolledBackErrnos,
  1142,
  1143,
  1290,
  1364,
  1836,
  errno.readOnlyTransaction,
])

export interface BranchHost extends Omit<DatabaseMethodsOptions, 'onWrite'> {
  readonly quote: Quote
  readonly layout: Layout
  /** Keeps the connection of a prepared branch. */
  attach(gid: string, connection: Connection): void
  /** The branch may have been prepared, or not: undoes it. Never throws. */
  rollbackInDoubt(gid: string): Promise<void>
  /** Forgets a branch that has ended. */
  onEnded(branch: MysqlBranch): void
}

/** Runs statements in one call where the pool allows it, else one by one. */
export async function runAll(
  connection: Connection,
  statements: readonly string[],
  multiStatements: boolean,
  options: Parameters<Connection['run']>[1],
): Promise<Result[]> {
  if (multiStatements) return connection.run(statements.join('; '), { shape: statements.join('; '), ...options })
  const results: Result[] = []
  for (const text of statements) results.push(...(await connection.run(text, { shape: text, ...options })))
  return results
}

export class MysqlBranch implements Branch {
  readonly participant: string
  readonly gid: string
  readonly database: Database
  readonly #host: BranchHost
  readonly #connection: Connection
  readonly #start: BranchStart
  readonly #methods: DatabaseMethods
  #state: 'open' | 'closing' | 'ending' | 'prepared' | 'ended' = 'open'
  #wrote = false
  /** What was called so far: the next call waits for it. */
  #lastCall: Promise<unknown> = Promise.resolve()
  /** The first failure since the last savepoint that was rolled back. */
  #failure: unknown = null
  /** A failure that no savepoint rescues. */
  #fatalError: unknown = null
  #client: object | null = null
  /** The server counts waits for rows in seconds: a finer one is the time limit of each statement of the app. */
  #rowWaitMs: number | null = null
  #aborting: Promise<void> | undefined

  constructor(host: BranchHost, connection: Connection, start: BranchStart) {
    this.#host = host
    this.#connection = connection
    this.#start = start
    this.participant = host.name
    this.gid = start.gid
    this.#methods = new DatabaseMethods({
      ...host,
      onWrite: () => {
        this.#wrote = true
      },
    })
    this.database = databaseOf((call) => this.#enqueue((options) => this.#run(call, options)))
  }

  get wrote(): boolean {
    return this.#wrote
  }

  get client(): unknown {
    this.#assertOpen()
    this.#wrote = true
    this.#client ??= this.#lendClient()
    return this.#client
  }

  /** Its calls wait for XA START: if that is refused, they would commit by themselves. */
  #lendClient(): object {
    const begun = this.#enqueue((options) => this.#connection.run('', { ...options, own: true, shape: 'the begin of a branch' }))
    return scopedClient(this.#connection.client, mysqlMethods, () => {
      this.#assertClientUsable()
      return begun.then(() => this.#assertClientUsable())
    })
  }

  waitForRows(ms: number): Promise<void> {
    return this.#enqueue(async (options) => {
      const { state } = this.#connection
      this.#rowWaitMs = ms < rowWaitMsMin ? null : ms
      const lockWaitS = this.#rowWaitMs === null ? 0 : Math.ceil(ms / 1_000)
      if (state.lockWaitS === lockWaitS) return
      // Unknown until the server has answered. The next user of the connection sets its own.
      state.lockWaitS = null
      const text = `set session innodb_lock_wait_timeout = ${Math.max(lockWaitS, this.#host.mariadb ? 0 : 1)}`
      await this.#connection.run(text, { ...options, timeoutMs: this.#start.statementTimeoutMs, shape: text })
      state.lockWaitS = lockWaitS
    })
  }

  savepoint(): Promise<void> {
    return this.#enqueue(async (options) => {
      // It would rescue the branch from a failure that came before it.
      if (this.#failure !== null) throw this.#failure
      await this.#connection.run('savepoint headrace_command', options)
    })
  }

  async rollbackToSavepoint(): Promise<void> {
    await this.#enqueue(
      async (options) => {
        await this.#connection.run('rollback to savepoint headrace_command', options)
        this.#methods.invalidateChecks()
        this.#failure = null
      },
      { evenAfterFailure: true },
    )
  }

  async releaseSavepoint(): Promise<void> {
    await this.#enqueue(async (options) => {
      if (this.#failure !== null) throw this.#failure
      await this.#connection.run('release savepoint headrace_command', options)
    })
  }

  async prepare(): Promise<void> {
    await this.#beginClosing()
    const xid = xidOf(this.gid, this.participant)
    const { name, multiStatements, layout } = this.#host
    try {
      await runAll(
        this.#connection,
        [markerInsert(layout, this.gid, name, 'committed'), `xa end ${xid}`, `xa prepare ${xid}`],
        multiStatements,
        this.#finalOptions(),
      )
      // An abort that came with the answer has the connection now.
      this.#assertNotEnded()
    } catch (error) {
      this.#failure ??= error
      // Without an answer it may be prepared, also when it was aborted meanwhile.
      const { lost } = this.#connection
      // At once: the failed insert keeps a lock on the marker of whoever has it.
      await this.abort()
      // Not waited for: the server may be silent, and the other branches hold their rows until this one has voted.
      if (lost) detach(this.#host.rollbackInDoubt(this.gid))
      throw this.#mapDuplicateKey(error)
    }
    this.#state = 'prepared'
    this.#host.attach(this.gid, this.#connection)
    this.#host.onEnded(this)
  }

  async commit(decision?: Decision): Promise<void> {
    await this.#beginClosing()
    const xid = xidOf(this.gid, this.participant)
    const { name, multiStatements, quote, layout } = this.#host
    const decisionStatements = decision === undefined ? [] : [decisionInsert(layout, decision, quote)]
    try {
      await runAll(
        this.#connection,
        [...decisionStatements, markerInsert(layout, this.gid, name, 'committed'), `xa end ${xid}`, `xa commit ${xid} one phase`],
        multiStatements,
        this.#finalOptions(),
      )
    } catch (error) {
      this.#failure ??= error
      const errorNumber = errnoOf(error)
      if (!this.#connection.lost && errorNumber !== null && notCommittedErrnos.has(errorNumber)) {
        // At once: the failed insert keeps a lock on the marker or the decision of whoever has it.
        await this.abort()
        throw this.#mapDuplicateKey(error)
      }
      this.#state = 'ended'
      this.#connection.destroy()
      this.#host.onEnded(this)
      throw new HeadraceError(
        'transaction-unknown',
        `It is not known whether MySQL '${name}' committed ${this.gid}: ${errorMessage(error)}`,
        { details: { database: name, gid: this.gid }, cause: error },
      )
    }
    // An abort that came with the answer is too late, and has the connection now.
    if (this.#hasEnded()) return
    this.#state = 'ended'
    this.#connection.release()
    this.#host.onEnded(this)
  }

  async abort(): Promise<void> {
    if (!this.#hasEnded()) this.#aborting = this.#rollBack()
    await this.#aborting
  }

  async #rollBack(): Promise<void> {
    this.#state = 'ended'
    this.#connection.interrupt()
    await this.#lastCall
    const xid = xidOf(this.gid, this.participant)
    const options = { timeoutMs: abortTimeoutMs, interruptible: false }
    if (this.#connection.pendingXaStart !== null && !this.#connection.lost) {
      // Not begun.
      this.#connection.pendingXaStart = null
      this.#connection.release()
    } else if (!this.#connection.lost) {
      // After a deadlock the branch is marked for rollback, and XA END may fail; XA ROLLBACK works all the same.
      // Neither is sent when XA START was refused: a prepared branch of this name is somebody else's.
      await this.#connection.run(`xa end ${xid}`, options).catch(() => undefined)
      try {
        await this.#connection.run(`xa rollback ${xid}`, options)
        // What the server has answered to the raw client was not seen here.
        if (this.#client !== null) await this.#connection.acceptsWrites(abortTimeoutMs)
        this.#connection.release()
      } catch {
        this.#connection.destroy()
      }
    } else this.#connection.destroy()
    this.#host.onEnded(this)
  }

  /** Ends it at once, as a lost connection would. */
  destroy(): void {
    if (this.#hasEnded()) return
    this.#state = 'ended'
    this.#connection.destroy()
  }

  /** Waits for what was called, and takes no more; throws when one of it failed. */
  async #beginClosing(): Promise<void> {
    this.#assertOpen()
    this.#state = 'closing'
    await this.#lastCall
    this.#assertNotEnded()
    if (this.#start.signal?.aborted === true)
      this.#failure ??= new HeadraceError('wait-aborted', `The caller aborted the transaction ${this.gid}.`)
    const failure = this.#fatalError ?? this.#failure
    if (failure !== null) throw failure
    this.#state = 'ending'
  }

  #hasEnded(): boolean {
    return this.#state === 'prepared' || this.#state === 'ended'
  }

  #assertOpen(): void {
    if (this.#state !== 'open') throw closedError(this.participant, this.gid)
  }

  readonly #assertNotEnded = (): void => {
    if (this.#hasEnded()) throw closedError(this.participant, this.gid)
  }

  /** What is sent behind the last statements of a branch commits by itself. */
  #assertClientUsable(): void {
    if (this.#hasEnded() || this.#state === 'ending') throw closedError(this.participant, this.gid)
  }

  #finalOptions(): RunOptions {
    const { statementTimeoutMs: timeoutMs } = this.#start
    return { timeoutMs, own: true, interruptible: false, shape: 'the end of a branch', checkOpen: this.#assertNotEnded }
  }

  #run(call: MethodCall, options: RunOptions): Promise<readonly Row[] | number> {
    const ms = this.#rowWaitMs
    if (ms === null || ms >= options.timeoutMs) return this.#methods.run(call, this.#connection, options)
    return this.#methods.run(call, this.#connection, { ...options, timeoutMs: ms }).catch((error: unknown) => {
      if (!HeadraceError.is(error) || error.code !== 'engine-timeout') throw error
      this.#fatalError ??= new HeadraceError('row-locked', error.message, { details: { database: this.participant }, cause: error })
      throw this.#fatalError
    })
  }

  /** One call after the other; the first failure is a vote to abort. */
  #enqueue<T>(run: (options: RunOptions) => Promise<T>, { evenAfterFailure = false } = {}): Promise<T> {
    if (this.#state !== 'open') return Promise.reject(closedError(this.participant, this.gid))
    const running = this.#lastCall.then(async () => {
      this.#assertNotEnded()
      if (this.#fatalError !== null) throw this.#fatalError
      if (this.#failure !== null && !evenAfterFailure && this.#connection.lost) throw this.#failure
      try {
        return await run({ timeoutMs: this.#start.statementTimeoutMs, signal: this.#start.signal, checkOpen: this.#assertNotEnded })
      } catch (error) {
        this.#failure ??= error
        const errorNumber = errnoOf(error)
        // An interrupted statement may leave a late KILL behind; such a connection is not trusted with more.
        if (this.#connection.lost || (errorNumber !== null && rolledBackErrnos.has(errorNumber)) || isInterrupted(error))
          this.#fatalError ??= error
        throw error
      }
    })
    this.#lastCall = running.catch(() => undefined)
    return running
  }

  /** A duplicate key at the end of a branch is the key of its marker or its decision. */
  #mapDuplicateKey(error: unknown): unknown {
    if (errnoOf(error) !== errno.duplicateKey) return error
    return new HeadraceError(
      'gid-taken',
      `MySQL '${this.participant}' already has the marker or the decision of ${this.gid}. Somebody else ended the transaction, or the gid was used before.`,
      { details: { database: this.participant, gid: this.gid } },
    )
  }
}

const closedError = (name: string, gid: string): HeadraceError =>
  new HeadraceError(
    'transaction-closed',
    `The transaction ${gid} on MySQL '${name}' has ended: the call was not sent. Await every database call before the handler returns.`,
  )

function isInterrupted(error: unknown): boolean {
  return HeadraceError.is(error) && (error.code === 'engine-timeout' || error.code === 'wait-aborted')
}
