/**
 * The interface of the transaction that `coordinator.begin()` returns. The caller commits it explicitly, with no
 * callback and no retries.
 */
import type { Database } from '../../databases/contract.ts'
import type { Plan } from './coordinator/commit-protocol-planner.ts'

export interface PreparedTransaction {
  readonly gid: string
  /**
   * The participants that are prepared, and will commit or roll back according to the decision. If the list is empty,
   * no decision is needed.
   */
  readonly participants: readonly string[]
}

export interface CommitOptions<T> {
  /**
   * Stores the commit decision in a decision log outside the databases, by committing a row with the gid. It is called
   * once, when all branches are prepared.
   *
   * If `decide` throws, everything is rolled back. The exception is 'transaction-unknown', after which the coordinator
   * first queries that log for the decision. It also queries the log if `decide` is still running `settleWaitMs` after
   * the transaction's timeout.
   *
   * This option is required if the transaction's `home` names such a log, and is rejected otherwise. It is also
   * rejected if the log stores decisions itself, as `etcdDecisions` does.
   */
  readonly decide?: ((prepared: PreparedTransaction) => Promise<T>) | undefined
}

export interface CommitReceipt<T> {
  readonly gid: string
  readonly plan: Plan
  /** The value that the `decide` callback of the commit options returned. */
  readonly decided: T | undefined
  /** True if every branch has confirmed the commit. If false, phase 2 of the commit continues in the background. */
  readonly finished: boolean
  /** Resolves when phase 2 of the commit has finished, to true if every branch ended according to the decision. Never rejects. */
  readonly finishing: Promise<boolean>
}

export interface GlobalTransaction extends AsyncDisposable {
  readonly gid: string
  /** The database or log that stores the commit decision, if a decision is needed. */
  readonly home: string | null
  /** The names of the databases that the transaction may use. */
  readonly names: readonly string[]
  database(name: string): Database
  /** Returns the database driver's native client, inside this transaction's branch. Calling this counts as a write to that database. */
  client(name: string): Promise<unknown>
  /** Changes `lockTimeoutMs` for subsequent statements (see `Branch.waitForRows`). Must not be called inside a savepoint. */
  waitForRows?(ms: number): Promise<void>
  /**
   * Returns true if the transaction has called a database whose branch has not started, because the login to that
   * database is slow or has failed. In both cases, the code that made the call is not at fault.
   */
  isBeginning?(): boolean
  /** Ends the scope of one command in every branch. Only an app's batches call this. */
  endScope?(waits: boolean): Promise<void>
  /** True if the current scope wrote a table whose constraints must be checked for each command separately. */
  readonly wroteCheckedTable?: boolean
  /** See `Branch.keptScopesApart`. */
  keptScopesApart?(): Promise<boolean>
  /** Returns the search paths under which the current scope has used a table of this database. */
  searchPathsOf?(database: string, table: string): string[]
  savepoint(): Promise<void>
  rollbackToSavepoint(): Promise<void>
  /** Releases the savepoint. If a statement has failed since the savepoint, throws that statement's error and leaves the savepoint open. */
  releaseSavepoint(): Promise<void>
  /** Waits for the statements that are in flight. If a statement has failed, throws the same error that `releaseSavepoint` would throw. */
  check(): Promise<void>
  /** Returns the commit plan that would be used if the transaction committed now, and the reasons for it. */
  explain(): Plan
  /**
   * Commits the transaction. On failure, throws the error of the statement, branch or decision that caused the failure.
   * A 'transaction-unknown' error includes `details.gid`.
   */
  commit<T = undefined>(options?: CommitOptions<T>): Promise<CommitReceipt<T>>
  /**
   * Rolls back the transaction in all databases. Never throws, and does nothing if the transaction has already ended.
   * `cause` is reported to listeners.
   */
  abort(cause?: unknown): Promise<void>
}
