/**
 * A branch on one SQLite file.
 *
 * States: open → committed or aborted. An open branch has *failed* if one of its statements raised an error. A failed
 * branch accepts only `abort`, or a rollback to a savepoint from before the error.
 *
 * A branch is the file's only writer from start to end. Every statement runs synchronously when it is called, so no
 * statement is ever in flight.
 *
 * Invariant: no statement runs outside of the branch's transaction. SQLite rolls back the whole transaction on some
 * errors (`on conflict rollback`, a full disk). A later statement would then run in autocommit mode, and be committed
 * without the rest of the transaction.
 */
import type { Database, Row } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Branch, BranchStart, Decision } from '../participant-contract.ts'
import { type ClientMethods, scopedClient } from '../../connections/transaction-scoped-client.ts'
import { abortError } from '../sql/abort-error.ts'
import { writeHandle } from './database-handles.ts'
import type { Connections, WriteTransaction } from './connections.ts'
import type { PackedCall } from './methods/database-methods.ts'

const clientMethods: ClientMethods = {
  sends: new Set(['exec', 'prepare', 'createTagStore', 'applyChangeset', 'run', 'get', 'all', 'iterate']),
  releases: new Set(['close', Symbol.dispose]),
}
/** Maps each writer connection to the branch that is currently open on it. */
const openBranches = new WeakMap<object, SqliteBranch>()
const savepointName = 'headrace'
/** Matches statements that certainly do not write. In SQLite, a SELECT never writes, but other statements may. */
const plainRead = /^\s*(select\b|values\b|with\b(?!.*\b(insert|update|delete|replace)\b))/is

export class SqliteBranch implements Branch {
  readonly participant: string
  readonly gid: string
  readonly database: Database
  readonly #file: Connections
  readonly #transaction: WriteTransaction
  readonly #signal: AbortSignal | undefined
  readonly #onClientCall: BranchStart['onClientCall']
  /** Removes the hook that rolls back this branch when the file is closed. */
  readonly #removeCloseHook: () => void
  #isOpen = true
  #wrote = false
  #hasSavepoint = false
  #client: object | null = null
  /** The first error since the transaction began, or since the last rollback to a savepoint. */
  #failure: HeadraceError | null = null
  /** An error that a rollback to a savepoint cannot recover from. */
  #fatalError: HeadraceError | null = null

  constructor(file: Connections, transaction: WriteTransaction, { gid, signal, onClientCall }: BranchStart) {
    this.participant = file.name
    this.gid = gid
    this.#file = file
    this.#transaction = transaction
    this.#signal = signal
    this.#onClientCall = onClientCall
    this.#removeCloseHook = file.lifetime.onClose(() => this.#rollBack())
    signal?.addEventListener('abort', this.#onAbort)
    openBranches.set(transaction.writer, this)
    this.database = writeHandle(async (call) => {
      const result = this.#run(call)
      await file.yieldIfDue()
      return result
    })
  }

  get client(): unknown {
    this.#assertOpen()
    this.#wrote = true
    const { database } = this.#transaction.writer
    const beforeCall = (target: object, args: readonly unknown[]): void => {
      if (target === database) this.#beforeClientCall()
      else this.#assertMayRun(textOf(target, args))
    }
    this.#client ??= scopedClient(database, clientMethods, beforeCall, (error) => {
      throw error
    })
    return this.#client
  }

  #beforeClientCall(): void {
    this.#assertOpen()
    this.#assertInTransaction()
    this.#wrote = true
    this.#onClientCall?.()
  }

  /**
   * All branches write through the same connection, so an app may reuse a statement of the raw client in later
   * transactions. The statement then runs as part of the branch that is currently open.
   */
  #assertMayRun(text: string): void {
    const open = openBranches.get(this.#transaction.writer)
    const isRead = plainRead.test(text)
    if (open === undefined) {
      if (!isRead) throw this.#closedError()
      return
    }
    open.#assertInTransaction()
    if (!isRead) open.#wrote = true
    open.#onClientCall?.()
  }

  get wrote(): boolean {
    return this.#wrote
  }

  async savepoint(): Promise<void> {
    this.#assertCanRun('a savepoint')
    // Savepoints do not nest, so a new savepoint replaces the previous savepoint.
    if (this.#hasSavepoint) this.#control(`release ${savepointName}`)
    this.#control(`savepoint ${savepointName}`)
    this.#hasSavepoint = true
  }

  async rollbackToSavepoint(): Promise<void> {
    this.#assertOpen()
    if (this.#fatalError !== null) throw this.#votedToAbortError('a savepoint', this.#fatalError)
    if (!this.#hasSavepoint) throw new HeadraceError('internal', 'There is no savepoint to roll back to.')
    this.#control(`rollback to ${savepointName}`)
    this.#failure = null
  }

  async releaseSavepoint(): Promise<void> {
    this.#assertCanRun('a savepoint')
    if (!this.#hasSavepoint) return
    this.#control(`release ${savepointName}`)
    this.#hasSavepoint = false
  }

  async prepare(): Promise<void> {
    this.#assertOpen()
    this.#fatalError = new HeadraceError(
      'prepare-unavailable',
      `SQLite '${this.participant}' cannot prepare. It must be home, and every other database that the transaction writes to must be able to prepare.`,
      { details: { database: this.participant } },
    )
    throw this.#fatalError
  }

  async commit(decision?: Decision): Promise<void> {
    this.#assertOpen()
    this.#end()
    const { systemTables, writer } = this.#transaction
    try {
      this.#assertNotFailed('commit')
      systemTables.mark(this.gid, 'committed')
      if (decision !== undefined) systemTables.decide(decision)
    } catch (error) {
      writer.rollback()
      throw writer.handleError(error)
    }
    this.#file.commit(this.#transaction, this.gid)
    await this.#file.yieldIfDue()
  }

  async abort(): Promise<void> {
    this.#rollBack()
  }

  #rollBack(): void {
    if (!this.#isOpen) return
    this.#end()
    this.#transaction.writer.rollback()
  }

  #end(): void {
    this.#isOpen = false
    this.#signal?.removeEventListener('abort', this.#onAbort)
    openBranches.delete(this.#transaction.writer)
    this.#removeCloseHook()
  }

  readonly #onAbort = (): void => {
    this.#fatalError ??= abortError(`SQLite '${this.participant}'`, this.#signal)
  }

  #run(call: PackedCall): Row[] | number {
    this.#assertCanRun('a statement')
    if (call.method !== 'selectIn' && call.method !== 'selectKeys' && !(call.method === 'sql' && plainRead.test(call.parts.join('?'))))
      this.#wrote = true
    try {
      return this.#transaction.writeMethods.run(call)
    } catch (error) {
      throw this.#fail(error)
    }
  }

  #control(text: string): void {
    try {
      this.#transaction.writer.database.exec(text)
    } catch (error) {
      throw this.#fail(error)
    }
  }

  #fail(error: unknown): HeadraceError {
    const mapped = this.#transaction.writer.handleError(error)
    this.#failure ??= mapped
    if (!this.#transaction.writer.database.isTransaction) this.#fatalError ??= mapped
    return mapped
  }

  #assertCanRun(action: string): void {
    this.#assertOpen()
    this.#assertNotFailed(action)
  }

  #assertOpen(): void {
    if (!this.#isOpen) throw this.#closedError()
  }

  #closedError(): HeadraceError {
    return new HeadraceError('transaction-closed', `The transaction '${this.gid}' on SQLite '${this.participant}' has ended.`)
  }

  #assertNotFailed(action: string): void {
    const failure = this.#fatalError ?? this.#failure
    if (failure !== null) throw this.#votedToAbortError(action, failure)
    this.#assertInTransaction()
  }

  #assertInTransaction(): void {
    if (this.#transaction.writer.database.isTransaction) return
    this.#fatalError ??= new HeadraceError(
      'transaction-closed',
      `The transaction of SQLite '${this.participant}' was ended through its client, or SQLite rolled it back after an error in that client.`,
    )
    throw this.#fatalError
  }

  #votedToAbortError(action: string, { code, message, details }: HeadraceError): HeadraceError {
    return new HeadraceError(code, `${message} The transaction can only be rolled back, so ${action} is refused.`, {
      ...(details === undefined ? {} : { details }),
    })
  }
}

/** Returns the SQL text of a prepared statement, or of the template that is passed to a tag store (see `createTagStore`). */
function textOf(target: object, args: readonly unknown[]): string {
  return 'sourceSQL' in target ? String(target.sourceSQL) : (args[0] as readonly string[]).join('?')
}
