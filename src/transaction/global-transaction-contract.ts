/** What `coordinator.begin()` returns: a transaction without callback and retries. */
import type { Database } from '../databases/contract.ts'
import type { Plan } from './coordinator/planner.ts'

export interface PreparedTransaction {
  readonly gid: string
  /** The participants that are prepared, and follow the decision. Empty: nothing needs one. */
  readonly participants: readonly string[]
}

export interface CommitOptions<T> {
  /**
   * Stores the decision in a log outside of the databases: it commits a row with
   * the gid. Called once, when all branches are prepared. When `decide` throws,
   * everything is undone; after 'transaction-unknown' the log is asked first, as it
   * is when `decide` outlasts the time of the transaction by `settleWaitMs`. Needed
   * when home is a log outside of the databases, and refused otherwise. A log that
   * stores decisions by itself, such as `etcdDecisions`, refuses it, too.
   */
  readonly decide?: ((prepared: PreparedTransaction) => Promise<T>) | undefined
}

export interface CommitReceipt<T> {
  readonly gid: string
  readonly plan: Plan
  /** What `decide` returned. */
  readonly decided: T | undefined
  /** Whether every branch has confirmed; else phase 2 goes on behind this answer. */
  readonly finished: boolean
  /** Resolves when phase 2 is over: true when every branch has ended as decided. Never rejects. */
  readonly finishing: Promise<boolean>
}

export interface GlobalTransaction extends AsyncDisposable {
  readonly gid: string
  /** Where the decision is kept, if one is needed. */
  readonly home: string | null
  /** The databases it may use. */
  readonly names: readonly string[]
  database(name: string): Database
  /** The client of the driver's library, inside the branch: counts as a write. */
  client(name: string): Promise<unknown>
  /** Changes `lockTimeoutMs` for the statements that follow, as `Branch.waitForRows` does. Not inside a savepoint. */
  waitForRows?(ms: number): Promise<void>
  /** Whether a database was called whose branch has not begun, because its login is slow or has failed. Neither is the caller's fault. */
  isBeginning?(): boolean
  savepoint(): Promise<void>
  rollbackToSavepoint(): Promise<void>
  /** Throws the error of a statement that failed since the savepoint; the savepoint then stays open. */
  releaseSavepoint(): Promise<void>
  /** Waits for the statements under way, and throws what `releaseSavepoint` would. */
  check(): Promise<void>
  /** What commit would do now, and why. */
  explain(): Plan
  /** Throws the error of the statement, branch or decision that ended it; 'transaction-unknown' carries `details.gid`. */
  commit<T = undefined>(options?: CommitOptions<T>): Promise<CommitReceipt<T>>
  /** Undoes everything. Never throws; does nothing when it has ended. `cause` is told to those who listen. */
  abort(cause?: unknown): Promise<void>
}
