/** The public interface of a transaction coordinator: its options, transactions, recovery and in-doubt transactions. */
import type { Database, DatabaseHandle } from '../../databases/contract.ts'
import type { BranchEnd, PartitionEpoch } from '../../databases/participant-contract.ts'
import type { Optional } from '../../std/options/optional-members-type.ts'
import type { TransactionClock } from './clock.ts'
import type { Doubt, DoubtVerdict } from './coordinator/in-doubt.ts'
import type { GidParts } from './coordinator/global-transaction-id.ts'
import type { GlobalTransaction } from './global-transaction-contract.ts'
import type { CoordinatorLimits } from './coordinator/options.ts'
import type { Plan } from './coordinator/commit-protocol-planner.ts'
import type { RecoveryReport } from './coordinator/recovery.ts'
import type { Deployment, DeploymentOptions } from './coordinator/deployment-databases.ts'
import type { TransactionStats } from './coordinator/stats-collector.ts'

export interface CoordinatorOptions extends DeploymentOptions, Optional<CoordinatorLimits> {
  /** A name that shows operators which node created a transaction: 1 to 10 lower-case letters and digits. Default: 'n'. */
  readonly node?: string | undefined
  /** The epoch under which this coordinator owns its data. It becomes part of each global transaction id (gid). Default: none. */
  readonly epoch?: number | undefined
  /**
   * The database or log that stores all commit decisions. By default, each transaction stores its decision in one of
   * its own databases, which saves one wait for the disk.
   */
  readonly home?: string | undefined
  /** If true, recovery runs continuously in the background. If false, call `recover()` yourself. Default: true. */
  readonly recovery?: boolean | undefined
  /**
   * Returns true if the coordinator that created a gid is retired: it can never commit again, because all databases have
   * seen a higher epoch.
   *
   * ```ts
   * // Every database has seen epoch 7.
   * isRetired: ({ epoch }) => epoch !== null && epoch < 7,
   * ```
   *
   * Recovery then deletes the abort decisions that it recorded for that coordinator. By default, no coordinator counts as
   * retired, and these decisions are retained.
   */
  readonly isRetired?: ((coordinator: GidParts) => boolean) | undefined
  /** The clock for timeouts and delays. Default: the monotonic clock of the process. */
  readonly clock?: TransactionClock | undefined
  /** The source of random jitter for retry delays. Default: Math.random. */
  readonly random?: (() => number) | undefined
  /** The source of random integers that make global transaction ids unique. Default: `randomInt` from node:crypto. */
  readonly randomInt?: ((bound: number) => number) | undefined
}

export type DatabasesGiven = readonly string[] | Readonly<Record<string, string | Pick<DatabaseHandle, 'name'>>>

export type OpenedDatabases<Given extends DatabasesGiven> = Given extends readonly (infer Name extends string)[]
  ? { readonly [K in Name]: Database }
  : { readonly [K in keyof Given]: Database }

export interface BeginOptions {
  /** The names of the databases that the transaction may use. Default: all databases. */
  readonly databases?: readonly string[] | undefined
  /**
   * The partition epochs that fence this transaction. Each branch checks them with its first statement, and prevents
   * them from increasing until the branch ends.
   */
  readonly epochs?: readonly PartitionEpoch[] | undefined
  /** The timeout of the transaction, in milliseconds. Default: the coordinator's `timeoutMs`. */
  readonly timeoutMs?: number | undefined
  readonly statementTimeoutMs?: number | undefined
  /**
   * The longest time that a statement waits for a row that another transaction has locked, in milliseconds. Default:
   * the statement timeout.
   */
  readonly lockTimeoutMs?: number | undefined
  /** Aborting this signal rolls back the transaction, unless the commit decision has already been made. The signal's reason is thrown. */
  readonly signal?: AbortSignal | undefined
  /** The database or log that stores the commit decision. Default: the coordinator's `home`, or else one of the transaction's databases. */
  readonly home?: string | undefined
}

export interface TransactionOptions<Given extends DatabasesGiven> extends Omit<BeginOptions, 'databases'> {
  /**
   * The databases that the transaction may use: a list of names, or a record of handles whose keys become the names in
   * `tx.databases`. Default: all databases.
   */
  readonly databases?: Given | undefined
  /** The maximum number of retries after a transient failure. Default: the coordinator's `retriesMax`. */
  readonly retriesMax?: number | undefined
}

/** The object that is passed to the callback of a transaction. */
export interface Transaction<Given extends DatabasesGiven = readonly string[]> {
  readonly gid: string
  readonly databases: OpenedDatabases<Given>
  /** Aborted when the transaction times out, or when its caller cancels it. */
  readonly signal: AbortSignal
  /** The number of this attempt: 0 for the first attempt, and one more for each retry. */
  readonly attempt: number
  database(name: string): Database
  /** Returns the database driver's native client, inside this transaction's branch. Calling this counts as a write to that database. */
  client(name: string): Promise<unknown>
  /**
   * Runs `run` in a savepoint.
   *
   * ```ts
   * await coordinator.transaction({ databases: { wallet } }, async (tx) => {
   *   const addBonus = () => tx.databases.wallet.insertMany('bonus', [{ name: 'ann' }])
   *   await tx.savepoint(addBonus).catch((error) => console.warn('No bonus', error))
   * })
   * ```
   *
   * If `run` throws, its changes are rolled back in all databases, and the transaction continues.
   *
   * If a statement was sent outside the async context of `run` in the meantime, the rollback aborts the whole
   * transaction with `transaction-nested`. So await a savepoint before you send other statements. Savepoints cannot be
   * nested.
   */
  savepoint<T>(run: () => Promise<T>): Promise<T>
  /** Returns the commit plan that would be used if the transaction committed now, and the reasons for it. */
  explain(): Plan
}

export interface Coordinator extends AsyncDisposable {
  readonly deployment: Deployment
  /**
   * Runs `run` in one global transaction, commits it in all databases, and returns the result of `run`.
   *
   * ```ts
   * await coordinator.transaction({ databases: { warehouse, wallet } }, async ({ databases }) => {
   *   await databases.warehouse.addMany('stock', 'sku', [{ sku: 'tea', units: -1 }])
   *   await databases.wallet.addMany('account', 'name', [{ name: 'ann', cents: -500 }])
   * })
   * ```
   *
   * If `run` throws, everything is rolled back, and the error is rethrown unchanged.
   *
   * After a transient failure, such as a deadlock or a lost connection, the whole transaction is retried. So `run` must
   * have no side effects outside the transaction.
   *
   * The error 'transaction-unknown' means that the commit may have succeeded. Call `ended(details.gid)` to wait for the
   * result.
   */
  transaction<T, const Given extends DatabasesGiven = readonly string[]>(
    options: TransactionOptions<Given>,
    run: (tx: Transaction<Given>) => Promise<T>,
  ): Promise<T>
  /**
   * Starts a transaction that the caller commits explicitly, with no callback and no retries. Can throw 'overloaded' or
   * 'transaction-timeout' while the transaction is waiting to start.
   */
  begin(options?: BeginOptions): Promise<GlobalTransaction>
  /** Runs one pass of recovery, which resolves the transactions that a crash left in doubt. */
  recover(): Promise<RecoveryReport>
  /** Returns the final result of a transaction that threw 'transaction-unknown'. Waits until the result is known. */
  ended(gid: string): Promise<BranchEnd | 'unknown'>
  /** Lists the transactions that are currently in doubt, with the evidence from all databases. */
  doubts(): Promise<Doubt[]>
  resolveDoubt(gid: string, verdict: DoubtVerdict): Promise<void>
  stats(): TransactionStats
  /**
   * The numbers of transactions that are running, are waiting to start, are still in phase 2 of the commit
   * (`unfinished`), and have records that are waiting to be deleted (`forgettable`).
   */
  readonly counts: { readonly running: number; readonly waiting: number; readonly unfinished: number; readonly forgettable: number }
  /**
   * Waits up to `closeTimeoutMs` for running transactions, then rolls them back. Recovery finishes the transactions
   * that already have a decision. Later calls to the coordinator throw 'stopping'.
   */
  close(): Promise<void>
}
