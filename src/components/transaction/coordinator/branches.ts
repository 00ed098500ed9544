/**
 * Manages the branches of one global transaction, and tracks every statement that is sent to them.
 *
 * A branch begins with its first statement, not with the transaction. An unused database therefore costs no connection,
 * no lock and no round trip. If statements are sent concurrently, their branches still begin concurrently.
 *
 * Invariants:
 * - A failed statement is a vote to abort the transaction, even if its promise was not awaited. Only a rollback to an
 *   earlier savepoint cancels that vote.
 * - A rollback to a savepoint is a vote to abort if other code has sent a statement since the savepoint was opened.
 *   That statement would lose its write or its lock, or it may have read a change that is now undone.
 * - No database call is still running after the transaction has ended.
 */
import type { Database } from '../../../databases/contract.ts'
import { failedBegins } from '../../../databases/failure-contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { type Branch, type BranchStart, databaseFrom, methodsOf } from '../../../databases/participant-contract.ts'
import type { Deployment } from './deployment-databases.ts'

/** A transaction's handle ignores further arguments, as released programs expect of `queries.map(database.run)`. */
const argumentsMax = { sql: Infinity, run: 1, selectIn: 4, insertMany: 3, updateMany: 3, addMany: 3, upsertMany: 4, deleteIn: 3 }

export interface AbortVote {
  readonly participant: string
  readonly error: unknown
}

export class Branches {
  readonly #deployment: Deployment
  readonly #start: BranchStart
  readonly #allowed: ReadonlySet<string>
  /** Returns what the branch in the named database waits for before it begins, or null. */
  readonly #beforeBegin: (name: string) => Promise<void> | null
  readonly #beginning = new Map<string, Promise<Branch>>()
  readonly #failedToBegin = new Set<string>()
  readonly #begun = new Map<string, Branch>()
  readonly #handles = new Map<string, Database>()
  readonly #running = new Set<Promise<unknown>>()
  #isOpen = true
  #isAborting = false
  /** Set by `waitForRows`. Null while the transaction's initial timeout applies. */
  #lockTimeoutMs: number | null = null
  #vote: AbortVote | null = null
  /** The value of `#vote` when the current savepoint was opened. Undefined if no savepoint is open. */
  #voteBeforeSavepoint: AbortVote | null | undefined
  /**
   * `isOwn` returns true if the running code is inside the savepoint. `outsideStatementIn` names a database that has
   * received a statement from other code since the savepoint was opened.
   */
  #savepointScope: { readonly isOwn: () => boolean; outsideStatementIn: string | null } | null = null

  constructor(deployment: Deployment, start: BranchStart, allowed: readonly string[], beforeBegin: (name: string) => Promise<void> | null) {
    this.#beforeBegin = beforeBegin
    this.#deployment = deployment
    this.#start = start
    this.#allowed = new Set(allowed)
  }

  /** The database and the error of the first statement that failed, or null if no statement has failed. */
  get vote(): AbortVote | null {
    return this.#vote
  }

  get isBeginning(): boolean {
    return this.#beginning.size > this.#begun.size
  }

  get(name: string): Branch | undefined {
    return this.#begun.get(name)
  }

  all(): Branch[] {
    return [...this.#begun.values()]
  }

  /** The branch begins with the first call on the returned handle. */
  database(name: string): Database {
    const existing = this.#handles.get(name)
    if (existing !== undefined) return existing
    if (!this.#allowed.has(name)) {
      throw new HeadraceError('option-invalid', `Database '${name}' is not part of this transaction. Add it to the option 'databases'.`, {
        details: { database: name },
      })
    }
    const handle = databaseFrom(
      (method) =>
        (...args) =>
          this.#call(name, (branch) => methodsOf(branch.database)[method](...args.slice(0, argumentsMax[method]))),
    )
    this.#handles.set(name, handle)
    return handle
  }

  client(name: string): Promise<unknown> {
    this.database(name)
    return this.#call(name, async (branch) => {
      const { client } = branch
      await branch.clientReady
      return client
    })
  }

  /** Does nothing if the branch has begun. The coordinator also calls this to store the decision in an unused home. */
  begin(name: string): Promise<Branch> {
    const existing = this.#beginning.get(name)
    if (existing !== undefined) return existing
    const begin = async (): Promise<Branch> => {
      const before = this.#beforeBegin(name)
      if (before !== null) await before
      const branch = await this.#deployment.participant(name).begin({ ...this.#start, onClientCall: () => this.#recordIfOutside(name) })
      this.#begun.set(name, branch)
      if (this.#lockTimeoutMs !== null) await branch.waitForRows?.(this.#lockTimeoutMs)
      // A rollback to the open savepoint must also undo this branch's statements.
      if (this.#voteBeforeSavepoint !== undefined) await branch.savepoint()
      return branch
    }
    const beginning = begin()
    beginning.catch((error: unknown) => {
      this.#failedToBegin.add(name)
      if (HeadraceError.is(error)) failedBegins.add(error)
    })
    this.#beginning.set(name, beginning)
    return beginning
  }

  async waitForRows(ms: number): Promise<void> {
    await this.#waitUntilIdle()
    this.#lockTimeoutMs = ms
    await this.#onAllBranches(async (branch) => branch.waitForRows?.(ms))
  }

  /** Ends the scope of a command in all branches. Each branch gets the call in order with the statements before and after it. */
  async endScope(waits: boolean): Promise<void> {
    const names = [...this.#beginning.keys()].filter((name) => !this.#failedToBegin.has(name))
    const ended = names.map((name) => this.#call(name, async (branch) => branch.endScope?.(waits)))
    for (const each of await Promise.allSettled(ended)) if (each.status === 'rejected') throw each.reason
  }

  /** `isOwn` returns true if the running code is inside the savepoint. Without `isOwn`, all code counts as inside. */
  async savepoint(isOwn?: () => boolean): Promise<void> {
    // A statement that is sent during the wait may reach its database after the savepoint, so the detection starts now.
    this.#savepointScope ??= isOwn === undefined ? null : { isOwn, outsideStatementIn: null }
    await this.#waitUntilIdle()
    if (this.#voteBeforeSavepoint !== undefined)
      throw new HeadraceError('transaction-nested', 'A savepoint is already open. Savepoints cannot be nested.')
    this.#voteBeforeSavepoint = this.#vote
    await this.#onAllBranches((branch) => branch.savepoint())
  }

  async rollbackToSavepoint(): Promise<void> {
    await this.#waitUntilIdle()
    const before = this.#voteBeforeSavepoint
    if (before === undefined) throw new HeadraceError('transaction-closed', 'No savepoint is open.')
    const cause = this.#vote?.error
    this.#vote = before
    await this.#onAllBranches((branch) => branch.rollbackToSavepoint())
    // A statement that is sent during the rollback can still overtake it, so this check comes last.
    const outsideStatementIn = this.#savepointScope?.outsideStatementIn ?? null
    if (outsideStatementIn === null) return
    this.#vote ??= outsideStatementVote(outsideStatementIn, cause)
    // This is no failure inside the savepoint, so it must not prevent the savepoint's release.
    this.#voteBeforeSavepoint = this.#vote
  }

  /** Waits for the statements in flight. Throws the error of the first statement that has failed since the current savepoint was opened. */
  async check(): Promise<void> {
    await this.#waitUntilIdle()
    if (this.#vote !== null && this.#vote !== this.#voteBeforeSavepoint) throw this.#vote.error
  }

  /** If a statement inside the savepoint has failed, throws like `check`. The savepoint can then still be rolled back. */
  async releaseSavepoint(): Promise<void> {
    await this.#waitUntilIdle()
    if (this.#voteBeforeSavepoint === undefined) throw new HeadraceError('transaction-closed', 'No savepoint is open.')
    await this.check()
    this.#voteBeforeSavepoint = undefined
    this.#savepointScope = null
    await this.#onAllBranches((branch) => branch.releaseSavepoint())
  }

  /** Refuses further database calls, and waits for the calls in flight. */
  async close(): Promise<void> {
    this.#isOpen = false
    await this.#waitUntilIdle()
  }

  /** Asks the branches that have only sent reads whether these have written. A failure is a vote to abort. */
  detectWrites(): Promise<void> | null {
    const isInDoubt = (branch: Branch): boolean => !branch.wrote && branch.detectWrites !== undefined
    if (this.#vote !== null || !this.all().some(isInDoubt)) return null
    return this.#onAllBranches(async (branch) => (isInDoubt(branch) ? branch.detectWrites?.() : undefined)).catch(() => undefined)
  }

  /** Concurrently rolls back all branches except the branches named in `keep`. Never throws. */
  async abort(keep: ReadonlySet<string> = new Set()): Promise<void> {
    this.#isAborting = true
    await this.close()
    const others = this.all().filter((branch) => !keep.has(branch.participant))
    if (others.length > 0) await Promise.allSettled(others.map((branch) => branch.abort()))
  }

  #call<T>(name: string, action: (branch: Branch) => Promise<T>): Promise<T> {
    const running = this.#callAndRecordFailure(name, action)
    // The caller may never await this promise. A failure counts as a vote, but must not be an unhandled rejection.
    running.catch(() => undefined)
    this.#running.add(running)
    const untrack = (): void => void this.#running.delete(running)
    running.then(untrack, untrack)
    return running
  }

  async #callAndRecordFailure<T>(name: string, action: (branch: Branch) => Promise<T>): Promise<T> {
    if (!this.#isOpen) throw this.#closedError()
    this.#recordIfOutside(name)
    try {
      const branch = await this.begin(name)
      // A call that was accepted before `close` is still part of the transaction. Skip the call only if the transaction is being
      // rolled back anyway.
      if (this.#isAborting) throw this.#closedError()
      return await action(branch)
    } catch (error) {
      this.#vote ??= { participant: name, error }
      throw error
    }
  }

  #recordIfOutside(name: string): void {
    if (this.#savepointScope?.isOwn() === false) this.#savepointScope.outsideStatementIn = name
  }

  #closedError(): HeadraceError {
    return new HeadraceError('transaction-closed', 'The transaction has ended. Await every database call before the callback returns.')
  }

  async #waitUntilIdle(): Promise<void> {
    while (this.#running.size > 0) await Promise.allSettled(this.#running)
    if (this.#begun.size < this.#beginning.size) await Promise.allSettled(this.#beginning.values())
  }

  async #onAllBranches(action: (branch: Branch) => Promise<void>): Promise<void> {
    const results = await Promise.allSettled(
      this.all().map(async (branch) => {
        try {
          await action(branch)
        } catch (error) {
          this.#vote ??= { participant: branch.participant, error }
          throw error
        }
      }),
    )
    for (const each of results) if (each.status === 'rejected') throw each.reason
  }
}

/** A callback of the savepoint that has lost its async context cannot be told from other code, so the message names both remedies. */
function outsideStatementVote(database: string, cause: unknown): AbortVote {
  const message = `A savepoint was rolled back after code outside its async context had used '${database}'. Await savepoint() before other statements. Bind every queued job and callback with AsyncResource.bind().`
  return { participant: database, error: new HeadraceError('transaction-nested', message, { cause, details: { database } }) }
}
