/** What a coordinator offers: options, transactions, recovery, doubts. */
import type { Database, DatabaseHandle } from '../databases/contract.ts'
import type { BranchEnd, PartitionEpoch } from '../databases/participant-contract.ts'
import type { OldBeginOptions, Site } from '../deprecated/transaction/site.ts'
import type { Optional } from '../std/options/optional.ts'
import type { TransactionClock } from './clock.ts'
import type { Doubt, DoubtVerdict } from './coordinator/in-doubt.ts'
import type { GidParts } from './coordinator/gid.ts'
import type { GlobalTransaction } from './global-transaction-contract.ts'
import type { CoordinatorLimits } from './coordinator/options.ts'
import type { Plan } from './coordinator/planner.ts'
import type { RecoveryReport } from './coordinator/recovery.ts'
import type { Deployment, DeploymentOptions } from './coordinator/deployment.ts'
import type { TransactionStats } from './coordinator/stats.ts'

export interface CoordinatorOptions extends DeploymentOptions, Optional<CoordinatorLimits> {
  /** 1 to 10 lower-case letters and digits: who made a transaction, for people. Default: 'n'. */
  readonly node?: string | undefined
  /** Part of each gid: the epoch of what this coordinator owns. Default: none. */
  readonly epoch?: number | undefined
  /**
   * The database or log that keeps all decisions. Default: for each transaction
   * one of its own databases, which saves a wait for the disk.
   */
  readonly home?: string | undefined
  /** Runs recovery all the time. Default: true. Without it, call recover(). */
  readonly recovery?: boolean | undefined
  /**
   * Whether the coordinator that made a gid can never commit again, because all
   * databases have seen a higher epoch. Then the aborts that recovery decided for
   * it are dropped as well. Default: never known, and they are kept.
   */
  readonly isRetired?: ((coordinator: GidParts) => boolean) | undefined
  /** Default: the monotonic clock of the process. */
  readonly clock?: TransactionClock | undefined
  /** Spreads retries. Default: Math.random. */
  readonly random?: (() => number) | undefined
  /** Makes gids unique. Default: that of node:crypto. */
  readonly randomInt?: ((bound: number) => number) | undefined
}

export type DatabasesGiven = readonly string[] | Readonly<Record<string, string | Pick<DatabaseHandle, 'name'>>>

export type OpenedDatabases<Given extends DatabasesGiven> = Given extends readonly (infer Name extends string)[]
  ? { readonly [K in Name]: Database }
  : { readonly [K in keyof Given]: Database }

export interface BeginOptions extends OldBeginOptions {
  /** Names of the databases it may use. Default: all. */
  readonly databases?: readonly string[] | undefined
  /** Each branch checks these epochs with its first statement, and keeps them from rising until it ends. */
  readonly epochs?: readonly PartitionEpoch[] | undefined
  /** Default: timeoutMs of the coordinator. */
  readonly timeoutMs?: number | undefined
  readonly statementTimeoutMs?: number | undefined
  /** The longest that a statement waits for a row that another transaction holds. Default: as long as the statement may take. */
  readonly lockTimeoutMs?: number | undefined
  /** Undoes the transaction until it is decided; its reason is thrown. */
  readonly signal?: AbortSignal | undefined
  /** The database or log that keeps the decision. Default: that of the coordinator, or one of the databases. */
  readonly home?: string | undefined
}

export interface TransactionOptions<Given extends DatabasesGiven> extends Omit<BeginOptions, 'databases'> {
  /** Names, or a record of handles, which gives `tx.databases` its names. Default: all. */
  readonly databases?: Given | undefined
  /** Default: retriesMax of the coordinator. */
  readonly retriesMax?: number | undefined
}

/** What the callback of a transaction sees. */
export interface Transaction<Given extends DatabasesGiven = readonly string[]> {
  readonly gid: string
  readonly databases: OpenedDatabases<Given>
  /** Aborted when the transaction is out of time, or its caller gives up. */
  readonly signal: AbortSignal
  /** From 0; counts repeats. */
  readonly attempt: number
  database(name: string): Database
  /** The client of the driver's library, inside the branch: counts as a write. */
  client(name: string): Promise<unknown>
  /**
   * When `run` throws, what it did is undone, in all databases, and the transaction
   * goes on. What other code has sent meanwhile is undone too, with a warning of the
   * process: await a savepoint before other statements. Savepoints do not nest.
   */
  savepoint<T>(run: () => Promise<T>): Promise<T>
  /** What commit would do now, and why. */
  explain(): Plan
}

export interface Coordinator extends AsyncDisposable {
  readonly deployment: Deployment
  /** @deprecated Use `deployment`. */
  readonly site: Site
  /**
   * Runs `run` in one global transaction, commits it in all databases, and
   * returns what `run` returned. What `run` throws undoes everything, and is
   * thrown on unchanged. Failures that pass (deadlock, lost connection) repeat
   * the whole, so `run` must have no effects of its own.
   * 'transaction-unknown': the commit may have happened; `ended(details.gid)` tells when it is known.
   */
  transaction<T, const Given extends DatabasesGiven = readonly string[]>(
    options: TransactionOptions<Given>,
    run: (tx: Transaction<Given>) => Promise<T>,
  ): Promise<T>
  /** A transaction without callback and retries, for code that commits by itself. Throws 'overloaded' and 'transaction-timeout' while it waits its turn. */
  begin(options?: BeginOptions): Promise<GlobalTransaction>
  /** One pass of recovery. */
  recover(): Promise<RecoveryReport>
  /** How a transaction ended that was 'transaction-unknown'; waits until it is known. */
  ended(gid: string): Promise<BranchEnd | 'unknown'>
  /** What is in doubt now, with the evidence from all databases. */
  doubts(): Promise<Doubt[]>
  resolveDoubt(gid: string, verdict: DoubtVerdict): Promise<void>
  stats(): TransactionStats
  /** Transactions that run, that wait for their turn, whose phase 2 goes on, and whose traces wait to be dropped. */
  readonly counts: { readonly running: number; readonly waiting: number; readonly unfinished: number; readonly forgettable: number }
  /** Waits up to closeTimeoutMs for transactions that run, then undoes them. Recovery finishes those that are decided. Later calls throw 'stopping'. */
  close(): Promise<void>
}
