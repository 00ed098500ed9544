/**
 * The branches of one global transaction: begun when they are first used, and
 * held to every statement that was sent.
 *
 * A branch begins with its first statement, not with the transaction: a
 * database that is not used costs no connection, no lock and no round
 * trip, and statements that are sent side by side begin side by side anyway.
 *
 * What must hold:
 * - a statement that failed is a vote to abort, whether or not its promise was
 *   awaited, unless a savepoint from before it was rolled back;
 * - a savepoint that undoes a statement which seems not to be its own warns of it;
 * - no call is left running behind the end of the transaction.
 */
import type { Database } from '../../databases/contract.ts'
import { failedBegins } from '../../databases/failure-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { escapeForDisplay } from '../../std/text/escape.ts'
import type { Branch, BranchStart } from '../../databases/participant-contract.ts'
import type { Deployment } from './deployment.ts'

export interface AbortVote {
  readonly participant: string
  readonly error: unknown
}

export class Branches {
  readonly #deployment: Deployment
  readonly #start: BranchStart
  readonly #allowed: ReadonlySet<string>
  readonly #beginning = new Map<string, Promise<Branch>>()
  readonly #begun = new Map<string, Branch>()
  readonly #handles = new Map<string, Database>()
  readonly #running = new Set<Promise<unknown>>()
  #isOpen = true
  #isAborting = false
  /** The wait for rows, once it is another than at the start. */
  #lockTimeoutMs: number | null = null
  #vote: AbortVote | null = null
  /** What was voted before the savepoint that is open; undefined when none is. */
  #voteBeforeSavepoint: AbortVote | null | undefined
  /** Of the savepoint that is open: who its statements are, and a database that has had another one since. */
  #savepointScope: { readonly isOwn: () => boolean; outsideStatementIn: string | null } | null = null

  constructor(deployment: Deployment, start: BranchStart, allowed: readonly string[]) {
    this.#deployment = deployment
    this.#start = start
    this.#allowed = new Set(allowed)
  }

  /** The first statement that failed. */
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

  /** The database of a branch; it begins with the first call. */
  database(name: string): Database {
    const existing = this.#handles.get(name)
    if (existing !== undefined) return existing
    if (!this.#allowed.has(name)) {
      throw new HeadraceError('option-invalid', `Database '${name}' is not part of this transaction. Add it to the option 'databases'.`, {
        details: { database: name },
      })
    }
    const call = <T>(method: (database: Database) => Promise<T>): Promise<T> => this.#call(name, (branch) => method(branch.database))
    const handle: Database = {
      sql: (text, ...values) => call((database) => database.sql(text, ...values)) as Promise<never>,
      run: (query) => call((database) => database.run(query)) as Promise<never>,
      selectIn: (table, column, values, options) => call((database) => database.selectIn(table, column, values, options)) as Promise<never>,
      insertMany: (table, rows, options) => call((database) => database.insertMany(table, rows, options)),
      updateMany: (table, key, rows) => call((database) => database.updateMany(table, key, rows)),
      addMany: (table, key, rows) => call((database) => database.addMany(table, key, rows)),
      upsertMany: (table, key, rows, options) => call((database) => database.upsertMany(table, key, rows, options)),
      deleteIn: (table, column, values) => call((database) => database.deleteIn(table, column, values)),
    }
    this.#handles.set(name, handle)
    return handle
  }

  /** The driver's own client, inside the branch. */
  client(name: string): Promise<unknown> {
    this.database(name)
    return this.#call(name, async (branch) => branch.client)
  }

  /** Begins a branch that the caller of the transaction has not used: home, for the decision. */
  begin(name: string): Promise<Branch> {
    const existing = this.#beginning.get(name)
    if (existing !== undefined) return existing
    const begin = async (): Promise<Branch> => {
      const branch = await this.#deployment.participant(name).begin(this.#start)
      this.#begun.set(name, branch)
      if (this.#lockTimeoutMs !== null) await branch.waitForRows?.(this.#lockTimeoutMs)
      // What it will do belongs to the savepoint that is open.
      if (this.#voteBeforeSavepoint !== undefined) await branch.savepoint()
      return branch
    }
    const beginning = begin()
    beginning.catch((error: unknown) => HeadraceError.is(error) && failedBegins.add(error))
    this.#beginning.set(name, beginning)
    return beginning
  }

  async waitForRows(ms: number): Promise<void> {
    await this.#waitUntilIdle()
    this.#lockTimeoutMs = ms
    await this.#onAllBranches(async (branch) => branch.waitForRows?.(ms))
  }

  /** `isOwn` tells whether the running code belongs to the savepoint. Default: all code does. */
  async savepoint(isOwn?: () => boolean): Promise<void> {
    await this.#waitUntilIdle()
    if (this.#voteBeforeSavepoint !== undefined)
      throw new HeadraceError('transaction-nested', 'A savepoint is already open. Savepoints cannot be nested.')
    this.#voteBeforeSavepoint = this.#vote
    this.#savepointScope = isOwn === undefined ? null : { isOwn, outsideStatementIn: null }
    await this.#onAllBranches((branch) => branch.savepoint())
  }

  async rollbackToSavepoint(): Promise<void> {
    await this.#waitUntilIdle()
    const before = this.#voteBeforeSavepoint
    if (before === undefined) throw new HeadraceError('transaction-closed', 'No savepoint is open.')
    const outsideStatementIn = this.#savepointScope?.outsideStatementIn ?? null
    if (outsideStatementIn !== null) warnOfOutsideStatement(outsideStatementIn)
    this.#vote = before
    await this.#onAllBranches((branch) => branch.rollbackToSavepoint())
  }

  /** Waits for the statements under way. Throws the error of the first that failed since the savepoint that is open. */
  async check(): Promise<void> {
    await this.#waitUntilIdle()
    if (this.#vote !== null && this.#vote !== this.#voteBeforeSavepoint) throw this.#vote.error
  }

  /** Throws what `check` throws; then the savepoint is open still, and can be rolled back. */
  async releaseSavepoint(): Promise<void> {
    await this.#waitUntilIdle()
    if (this.#voteBeforeSavepoint === undefined) throw new HeadraceError('transaction-closed', 'No savepoint is open.')
    await this.check()
    this.#voteBeforeSavepoint = undefined
    this.#savepointScope = null
    await this.#onAllBranches((branch) => branch.releaseSavepoint())
  }

  /** Refuses further calls, and waits for those under way. */
  async close(): Promise<void> {
    this.#isOpen = false
    await this.#waitUntilIdle()
  }

  /** Undoes the branches that `keep` does not name, side by side. Never throws. */
  async abort(keep: ReadonlySet<string> = new Set()): Promise<void> {
    this.#isAborting = true
    await this.close()
    const others = this.all().filter((branch) => !keep.has(branch.participant))
    if (others.length > 0) await Promise.allSettled(others.map((branch) => branch.abort()))
  }

  #call<T>(name: string, action: (branch: Branch) => Promise<T>): Promise<T> {
    const running = this.#callAndRecordFailure(name, action)
    // A call may be left unawaited: its failure must not end the process, and counts all the same.
    running.catch(() => undefined)
    this.#running.add(running)
    const untrack = (): void => void this.#running.delete(running)
    running.then(untrack, untrack)
    return running
  }

  async #callAndRecordFailure<T>(name: string, action: (branch: Branch) => Promise<T>): Promise<T> {
    if (!this.#isOpen) throw this.#closedError()
    try {
      const branch = await this.begin(name)
      // Taken before the end, it counts: only what is undone anyway is not sent any more.
      if (this.#isAborting) throw this.#closedError()
      if (this.#savepointScope?.isOwn() === false) this.#savepointScope.outsideStatementIn = name
      return await action(branch)
    } catch (error) {
      this.#vote ??= { participant: name, error }
      throw error
    }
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

/** No vote to abort: a callback of the savepoint that has lost its async context looks the same as other code. */
function warnOfOutsideStatement(database: string): void {
  const message = `A savepoint has rolled back a statement on '${database}' that was sent from outside its async context. Await savepoint() before other statements. Bind the savepoint's own callbacks with AsyncResource.bind().`
  process.emitWarning(escapeForDisplay(message), { code: 'transaction-nested' })
}
