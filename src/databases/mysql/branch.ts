/**
 * A branch on MySQL or MariaDB is an XA transaction on one connection.
 *
 * States, in order:
 * - open: the branch accepts calls.
 * - closing: a prepare or commit was requested, and the branch waits for the earlier calls.
 * - ending: the final statements are in flight.
 * - prepared: the participant keeps the connection. It later finishes the branch on that connection, or closes the
 *   connection.
 * - ended (instead of prepared): the branch has committed, was aborted, or has lost its connection.
 *
 * Invariants:
 * - A failed statement is a vote to abort. After a lock wait timeout, the server would still prepare the branch's
 *   earlier writes. After a deadlock, the server has rolled the branch back, and a later statement would run outside of
 *   it.
 * - A rollback to an earlier savepoint recovers the branch from a lock wait timeout, but not from a deadlock.
 * - The marker is the last write before XA END.
 * - If the pool allows multiple statements per call, XA START is sent together with the first statement. This is safe
 *   because the server stops at the first statement that fails. A deferred check of the epochs is sent with them, but
 *   never with the final statements, because its result comes too late to stop them.
 * - Nothing is sent after the branch has ended. A database method that needs several statements stops before its next
 *   statement.
 * - Database calls are sent one at a time, except in a `WritePipeline`. A prepare or commit waits for calls that were
 *   not awaited, and fails if one of them failed.
 */
import type { Database, Row } from '../contract.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import type { Branch, BranchStart, Decision } from '../participant-contract.ts'
import { databaseOf } from '../sql/database-method-calls.ts'
import type { MethodCall, SqlCall } from '../sql/method-call.ts'
import { scopedClient, mysqlMethods } from '../../connections/transaction-scoped-client.ts'
import { errno, errnoOf } from '../../connections/mysql/errors.ts'
import { idRequestOf, type InsertCall, markRow } from '../sql/id-reservation.ts'
import { checksMarks, type GeneratedIds, generatedIdsOf, IdMarks, type IdMarksHost, lastInsertIdSql } from './system-tables/id-marks.ts'
import { decisionInsert, markerInsert, xidOf } from './system-tables/statements.ts'
import { type Connection, type RunOptions, runAll } from '../../connections/mysql/connection.ts'
import { type Result, rowsOf } from '../../connections/mysql/results.ts'
import type { TrailingQuery } from './catalog/metadata-check.ts'
import { awaitsPrepared, listPreparedSql, pollPrepared } from './catalog/prepared-writers.ts'
import { namesInSql, viewOrRoutineQuery } from './catalog/stored-programs.ts'
import { isCatalogQuery } from '../sql/table-schema.ts'
import { variablesOf } from './methods/session-variables.ts'
import { WritePipeline } from './methods/write-pipeline.ts'
import { DatabaseMethods, type DatabaseMethodsOptions, isInterrupted } from './methods/database-methods.ts'

/** After this time, the connection of an aborted branch is closed. */
const abortTimeoutMs = 2_000
/** A shorter wait is not enforced by cancelling the statement, because it is not worth a KILL and a new connection. */
const rowWaitMsMin = 100

/** The error numbers after which the server has rolled back the whole branch. */
const rolledBackErrnos = new Set<number>([errno.xidTaken, errno.deadlock, errno.xaDeadlock, errno.xaTimedOut, errno.xaRolledBack])

/**
 * These errors prove that a commit did not happen: a statement before XA COMMIT failed, or XA COMMIT rolled the branch
 * back. After any other error, only the marker shows whether the branch committed.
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

export interface BranchHost extends Omit<DatabaseMethodsOptions, 'onWrite' | 'onUse'>, IdMarksHost {
  /** Keeps the connection of a prepared branch, so that the branch can later be finished on the same connection. */
  attach(gid: string, connection: Connection): void
  /** Rolls back a branch that may or may not have been prepared. Never throws. */
  rollbackInDoubt(gid: string): Promise<void>
  onEnded(branch: MysqlBranch): void
}

export class MysqlBranch implements Branch {
  readonly participant: string
  readonly gid: string
  readonly database: Database
  readonly #host: BranchHost
  readonly #connection: Connection
  readonly #start: BranchStart
  readonly #methods: DatabaseMethods
  readonly #idMarks: IdMarks
  #state: 'open' | 'closing' | 'ending' | 'prepared' | 'ended' = 'open'
  #wrote = false
  /** The names in the reads before the first write. */
  readonly #readNames = new Set<string>()
  /** An object whose identity represents the current command. */
  #scope = {}
  readonly #usedScopes = new Set<object>()
  /** Settles when all earlier calls have finished. The next call waits for this promise. */
  #lastCall: Promise<unknown> = Promise.resolve()
  /** The pipeline of the last queued call, if it has one. */
  #pipeline: WritePipeline | null = null
  /** The first failure since the last rollback to a savepoint. */
  #failure: unknown = null
  /** A failure that a rollback to a savepoint cannot recover from. */
  #fatalError: unknown = null
  #client: object | null = null
  clientReady: Promise<unknown> | undefined
  /** The server supports only whole seconds, so this finer limit is enforced as the timeout of each of the app's statements. */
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
      onUse: (words) => {
        if (!this.#wrote) for (const name of namesInSql(words)) this.#readNames.add(name)
      },
    })
    this.#idMarks = new IdMarks(host)
    this.database = databaseOf((call) => this.runCall(call))
  }

  runCall(call: MethodCall): Promise<readonly Row[] | number> {
    if (checksMarks(call)) return this.#checkMarks(call)
    const scope = this.#scope
    if (call.method !== 'sql' || !isCatalogQuery(call.parts)) this.#usedScopes.add(scope)
    const ids = generatedIdsOf(call, this.#connection.state.sqlMode)
    if (
      call.method === 'sql' ||
      call.isBuffered !== true ||
      !this.#host.multiStatements ||
      (ids !== undefined && this.#idMarks.mayExist(ids))
    )
      return this.#enqueue((options) => this.#run(options, (limited) => this.#send(call, scope, ids, limited)))
    const pipeline = this.#pipeline ?? new WritePipeline(this.#methods, this.#connection)
    const running = this.#enqueue((options) => {
      if (ids !== undefined) this.#idMarks.assumeMissing(ids)
      return this.#run(options, (limited) => pipeline.runNext(limited))
    })
    if (this.#state === 'open') pipeline.calls.push({ call, scope })
    this.#pipeline = pipeline
    return running
  }

  /** Runs the query that ends a segment, if possible in the round trip of the segment's last write. */
  #checkMarks(call: SqlCall): Promise<Row[]> {
    const query: TrailingQuery = { sql: () => this.#idMarks.checkSql(call) }
    // The time of the query must not count as the write's wait for a row.
    if (this.#pipeline !== null && this.#rowWaitMs === null) this.#pipeline.trailing = query
    const send = (options: RunOptions) => runAll(this.#connection, [query.sql()], false, { ...options, isTraced: false })
    return this.#enqueue(async (options) => this.#idMarks.check(rowsOf(query.result ?? (await this.#run(options, send))[0])))
  }

  get wrote(): boolean {
    return this.#wrote
  }

  /** The server does not tell whether a transaction has written, so a read that names any view or routine counts. */
  async detectWrites(): Promise<void> {
    if (this.#readNames.size === 0) return
    const text = viewOrRoutineQuery([...this.#readNames].map(this.#host.quote))
    const [views] = await this.#enqueue((options) =>
      this.#connection.run(text, { ...options, isTraced: false, shape: 'the views of a branch' }),
    )
    this.#wrote = rowsOf(views).length > 0
  }

  get client(): unknown {
    this.#assertOpen()
    this.#wrote = true
    this.#client ??= this.#lendClient()
    return this.#client
  }

  #sendPending(): Promise<unknown> {
    return this.#enqueue((options) => this.#connection.run('', { ...options, own: true, shape: 'the begin of a branch' }))
  }

  /** The raw client's calls wait for XA START. If XA START failed, they would otherwise run in autocommit mode. */
  #lendClient(): object {
    variablesOf(this.#connection).enterRaw(this.#scope)
    const begun = this.#sendPending()
    this.clientReady = begun
    const onResult = (result: unknown): void => {
      if (Array.isArray(result)) this.#connection.recordSettings([result[0] as Result].flat() as Result[])
    }
    return scopedClient(this.#connection.client, { ...mysqlMethods, onResult }, () => {
      this.#assertClientUsable()
      this.#start.onClientCall?.()
      const ready = begun.then(() => this.#assertClientUsable())
      // A later savepoint must not overtake this call.
      this.#lastCall = Promise.allSettled([this.#lastCall, ready]).then(() => undefined)
      return ready
    })
  }

  waitForRows(ms: number): Promise<void> {
    // The connection takes a setting for its own only if the text begins with SET.
    if (this.#connection.pendingFence !== null) this.#sendPending().catch(() => undefined)
    return this.#enqueue(async (options) => {
      const { state } = this.#connection
      this.#rowWaitMs = ms < rowWaitMsMin ? null : ms
      const lockWaitS = this.#rowWaitMs === null ? 0 : Math.ceil(ms / 1_000)
      if (state.lockWaitS === lockWaitS) return
      // The session's lock wait timeout is unknown until the server responds. The next user of the connection sets its own value,
      // so the old value need not be restored.
      state.lockWaitS = null
      const text = `set session innodb_lock_wait_timeout = ${Math.max(lockWaitS, this.#host.mariadb ? 0 : 1)}`
      await this.#connection.run(text, { ...options, timeoutMs: this.#start.statementTimeoutMs, shape: text })
      state.lockWaitS = lockWaitS
    })
  }

  async endScope(): Promise<void> {
    this.#scope = {}
  }

  async keptScopesApart(): Promise<boolean> {
    return this.#usedScopes.size < 2 || this.#enqueue((options) => variablesOf(this.#connection).check(this.#connection, options))
  }

  savepoint(): Promise<void> {
    const scope = this.#scope
    return this.#enqueue(async (options) => {
      // A rollback to a savepoint after a failure would clear the failure without undoing the failed call.
      if (this.#failure !== null) throw this.#failure
      const variables = variablesOf(this.#connection)
      // Here the clearing needs no round trip of its own.
      const clearing = variables.clearingFor(scope)
      await runAll(this.#connection, [...clearing, 'savepoint headrace_command'], this.#host.multiStatements, options)
      if (clearing.length > 0) variables.lastScope = null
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
    const { name, layout } = this.#host
    try {
      await this.#sendFinal([
        ...this.#idMarks.updates(),
        markerInsert(layout, this.gid, name, 'committed'),
        `xa end ${xid}`,
        `xa prepare ${xid}`,
      ])
      // If `abort` was called just as the response arrived, `abort` is now using the connection.
      this.#assertNotEnded()
    } catch (error) {
      this.#failure ??= error
      // If the response was lost, the branch may be prepared on the server, even if `abort` was called in the meantime.
      const { lost } = this.#connection
      // Abort at once. If the insert of the marker failed on a duplicate key, the branch still locks the existing row.
      await this.abort()
      // Do not await the rollback. The server may be unresponsive, and the other branches keep their row locks until this branch
      // has reported its failure.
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
    const { name, quote, layout } = this.#host
    const decisionStatements = decision === undefined ? [] : [decisionInsert(layout, decision, quote)]
    try {
      await this.#sendFinal([
        ...this.#idMarks.updates(),
        ...decisionStatements,
        markerInsert(layout, this.gid, name, 'committed'),
        `xa end ${xid}`,
        `xa commit ${xid} one phase`,
      ])
    } catch (error) {
      this.#failure ??= error
      const errorNumber = errnoOf(error)
      if (!this.#connection.lost && errorNumber !== null && notCommittedErrnos.has(errorNumber)) {
        // Abort at once. If the insert of the marker or decision failed on a duplicate key, the branch still locks that row.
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
    // An `abort` that came just as the response arrived was too late, but is now responsible for the connection.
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
    this.#connection.pendingFence = null
    const xid = xidOf(this.gid, this.participant)
    const options = { timeoutMs: abortTimeoutMs, interruptible: false }
    if (this.#connection.pendingBegin !== null && !this.#connection.lost) {
      // XA START was never sent, so there is nothing to roll back.
      this.#connection.pendingBegin = null
      this.#connection.release()
    } else if (!this.#connection.lost) {
      // After a deadlock, the branch is marked for rollback and XA END may fail, but XA ROLLBACK still works. Neither statement
      // is sent if XA START was refused, because a prepared branch with the same name belongs to another session.
      await this.#connection.run(`xa end ${xid}`, options).catch(() => undefined)
      try {
        await this.#connection.run(`xa rollback ${xid}`, options)
        // This class does not see the raw client's errors, so check that the connection still accepts writes.
        if (this.#client !== null) await this.#connection.acceptsWrites(abortTimeoutMs)
        this.#connection.release()
      } catch {
        this.#connection.destroy()
      }
    } else this.#connection.destroy()
    this.#host.onEnded(this)
  }

  destroy(): void {
    if (this.#hasEnded()) return
    this.#state = 'ended'
    this.#connection.destroy()
  }

  /** Stops accepting calls, and waits for the earlier calls to finish. Throws if one of them failed. */
  async #beginClosing(): Promise<void> {
    this.#assertOpen()
    if (this.#connection.pendingFence !== null) this.#sendPending().catch(() => undefined)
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

  /** After the branch's final statements, a statement of the raw client would run in autocommit mode. */
  #assertClientUsable(): void {
    if (this.#hasEnded() || this.#state === 'ending') throw closedError(this.participant, this.gid)
  }

  /** Checks the session in the same round trip, so that the next branch can use it at once. */
  #sendFinal(statements: readonly string[]): Promise<unknown> {
    const { statementTimeoutMs: timeoutMs } = this.#start
    const options = { timeoutMs, own: true, interruptible: false, shape: 'the end of a branch', checkOpen: this.#assertNotEnded }
    return variablesOf(this.#connection).checkAndEnd(this.#connection, options, statements)
  }

  #run<T>(options: RunOptions, send: (options: RunOptions) => Promise<T>): Promise<T> {
    const ms = this.#rowWaitMs
    if (ms === null || ms >= options.timeoutMs) return send(options)
    return send({ ...options, timeoutMs: ms }).catch((error: unknown) => {
      if (!HeadraceError.is(error) || error.code !== 'engine-timeout') throw error
      this.#fatalError ??= new HeadraceError('row-locked', error.message, { details: { database: this.participant }, cause: error })
      throw this.#fatalError
    })
  }

  async #send(call: MethodCall, scope: object, ids: GeneratedIds | undefined, options: RunOptions): Promise<readonly Row[] | number> {
    const runTexts = (texts: readonly string[]) => runAll(this.#connection, texts, this.#host.multiStatements, options)
    const request = idRequestOf(call)
    if (request !== undefined) {
      this.#wrote = true
      return [markRow(await this.#idMarks.reserve(request, runTexts))]
    }
    if (awaitsPrepared(call)) {
      const timeoutMs = this.#rowWaitMs ?? (this.#connection.state.lockWaitS ?? 0) * 1_000
      return pollPrepared(async () => rowsOf((await runTexts([listPreparedSql]))[0]), timeoutMs, this.participant)
    }
    if (ids === undefined) return this.#methods.run(call, this.#connection, options, scope)
    const numbered = await this.#idMarks.skipReserved(call as InsertCall, ids, runTexts)
    const result = await this.#methods.run(numbered, this.#connection, options, scope)
    if (numbered !== call) await runTexts([lastInsertIdSql(call as InsertCall, numbered, ids)])
    return result
  }

  /** Runs the calls one at a time, and records the first failure as a vote to abort. */
  #enqueue<T>(run: (options: RunOptions) => Promise<T>, { evenAfterFailure = false } = {}): Promise<T> {
    if (this.#state !== 'open') return Promise.reject(closedError(this.participant, this.gid))
    this.#pipeline = null
    const running = this.#lastCall.then(async () => {
      this.#assertNotEnded()
      if (this.#fatalError !== null) throw this.#fatalError
      if (this.#failure !== null && !evenAfterFailure && this.#connection.lost) throw this.#failure
      try {
        return await run({ timeoutMs: this.#start.statementTimeoutMs, signal: this.#start.signal, checkOpen: this.#assertNotEnded })
      } catch (error) {
        this.#failure ??= error
        const errorNumber = errnoOf(error)
        // After a statement was cancelled, a delayed KILL may still hit the connection, so no further statement may use it.
        if (this.#connection.lost || (errorNumber !== null && rolledBackErrnos.has(errorNumber)) || isInterrupted(error))
          this.#fatalError ??= error
        throw error
      }
    })
    this.#lastCall = running.catch(() => undefined)
    return running
  }

  /** During prepare or commit, a duplicate key can only be the marker or the decision, which means 'gid-taken'. */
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
