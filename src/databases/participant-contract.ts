/**
 * Defines what the coordinator requires from a *participant*: a database that takes part in a global transaction. A
 * global transaction is identified by its *gid*.
 *
 * A *branch* is the transaction of one participant. Before a branch is prepared or committed, it inserts a *marker* row
 * under its gid. The marker is visible if and only if the branch has committed, or has been permanently aborted by an
 * 'aborted' marker. Only the marker determines how a branch ended, never an error code or a clock.
 *
 * An implementation must guarantee:
 * - `prepare` resolves only when the branch would survive a crash of the client and of the server. `commit` and
 *   `commitPrepared` resolve only when the commit would survive such a crash.
 * - A failed statement is a vote to abort. The branch can then be neither prepared nor committed, unless it is rolled
 *   back to a savepoint from before that statement.
 * - Every call finishes within a time limit. A call that fails throws an error from Headrace's table of error codes.
 *   Nothing is retried silently.
 */
import type { ConnectionBudget } from '../connections/connection-budget.ts'
import type { Database, DatabaseHandle, ReadDatabase } from './contract.ts'

/** The format is strict, because a gid is interpolated into statements that accept no parameters. */
export const gidPattern = /^[a-z0-9_]{1,60}$/

/**
 * The epoch under which a transaction writes for a partition. A participant refuses the write if it has seen a higher
 * epoch for the same partition and deployment.
 */
export interface PartitionEpoch {
  /** The deployment that the partition belongs to. Deployments that share a database have independent epochs. */
  readonly deployment: string
  readonly partition: number
  readonly epoch: number
}

/**
 * If `mayDefer` is true, a branch may check its epochs in the round trip of its first call, which then fails instead of
 * `begin`. No call succeeds, and nothing is prepared or committed, before the check has passed.
 */
export interface InternalPartitionEpoch extends PartitionEpoch {
  readonly mayDefer?: boolean | undefined
}

export interface BranchStart {
  /** The global transaction id. It is never reused, and all branches of one global transaction share it. */
  readonly gid: string
  /**
   * The epochs that are checked when the branch begins, and stay locked until it ends. An outdated epoch throws
   * 'epoch-outdated'. Default: none.
   */
  readonly epochs?: readonly PartitionEpoch[]
  /**
   * The timeout of a single statement, in milliseconds. A statement that exceeds it fails with 'engine-timeout', which
   * is a vote to abort.
   */
  readonly statementTimeoutMs: number
  /**
   * How long a statement may wait for a row that another transaction has locked, before it fails with 'row-locked'. On
   * an engine that counts in seconds, the value is rounded down. Default: as long as the statement may take.
   */
  readonly lockTimeoutMs?: number | undefined
  /**
   * The longest idle time between two statements, in milliseconds. After that time the server terminates the session
   * and releases its row locks. MySQL has no such limit, and MariaDB rounds it up to whole seconds. Default: the
   * participant's idle limit.
   */
  readonly idleMsMax?: number | undefined
  /**
   * Cancels the wait for a connection, and also the running statement if the engine supports that. An aborted signal is
   * a vote to abort the transaction.
   */
  readonly signal?: AbortSignal
  /** Called before the raw client sends a statement, in the caller's async context. */
  readonly onClientCall?: (() => void) | undefined
}

/** The record of whether a global transaction commits or aborts. Home stores it until every branch is known to have ended. */
export interface Decision {
  readonly gid: string
  readonly verdict: 'commit' | 'abort'
  /** The names of the participants whose prepared branches must follow this decision. */
  readonly participants: readonly string[]
  /** The time of the decision, in milliseconds since 1970. It is only informational, and no protocol depends on it. */
  readonly decidedAt: number
}

/** The transaction of one participant. After `prepare`, `commit` or `abort`, its `database` refuses calls with 'transaction-closed'. */
export interface Branch {
  readonly participant: string
  readonly gid: string
  readonly database: Database
  /**
   * The driver library's raw client, inside the transaction. Use it for operations that the database methods do not
   * offer. Accessing the client counts as a write.
   */
  readonly client: unknown
  /** Resolves when `client` is inside the transaction. Read it after `client`. Undefined if there is nothing to wait for. */
  readonly clientReady?: Promise<unknown> | undefined
  /** False only if the branch has sent nothing but plain reads. Such a branch can be left out of the commit protocol. */
  readonly wrote: boolean
  /** Sets `wrote` if a plain read has written, such as through a view that calls a function. No call may be in flight. */
  detectWrites?(): Promise<void>
  /**
   * Changes `lockTimeoutMs` to `ms` for the following statements. Must not be called inside a savepoint.
   *
   * Some database engines accept lock timeouts only in whole seconds. On those, a value below 100 ms selects the
   * shortest possible wait. With 100 ms or more, any statement that takes longer than `ms` is cancelled with
   * 'row-locked'. A rollback to a savepoint cannot recover from that error.
   */
  waitForRows?(ms: number): Promise<void>
  /** Ends the scope of one command in this branch. See `Batch.endScope` in `home/contract.ts`. */
  endScope?(waits: boolean): Promise<void>
  /** See `Batch.wroteCheckedTable` in `home/contract.ts`. */
  readonly wroteCheckedTable?: boolean
  /**
   * Resolves with false if one scope may have left session state for a later scope. The transaction must then not commit
   * several commands.
   */
  keptScopesApart?(): Promise<boolean>
  /** See `Batch.searchPathsOf` in `home/contract.ts`. */
  searchPathsOf?(table: string): string[]
  /** Sets a savepoint, so that the statements after it can be rolled back separately. Savepoints do not nest. */
  savepoint(): Promise<void>
  /** Rolls back to the savepoint. The savepoint remains, and can be used again. */
  rollbackToSavepoint(): Promise<void>
  releaseSavepoint(): Promise<void>
  /**
   * Writes the marker and prepares the branch, which is an irrevocable vote to commit. Any error is a vote to abort,
   * and `abort` then rolls the branch back. If the server's response was lost, the branch may still be prepared until
   * `Participant.rollbackPrepared` rolls it back.
   */
  prepare(): Promise<void>
  /**
   * Writes the marker, and the decision if this participant is home, and commits in one phase. Throws
   * 'transaction-unknown' if the connection was lost during the commit. `Participant.settle` then reports how the
   * branch ended. After any other error, nothing was committed.
   */
  commit(decision?: Decision): Promise<void>
  /**
   * Rolls back a branch that is not prepared. Never throws: if the rollback cannot be confirmed, the connection is
   * closed, which also rolls the branch back.
   */
  abort(): Promise<void>
}

export interface PreparedBranch {
  readonly gid: string
  /** When the branch was prepared, in milliseconds since 1970 by the engine's clock, or null if unknown. Only informational. */
  readonly preparedAt: number | null
}

export type BranchEnd = 'committed' | 'aborted'

export type FindingLevel = 'ok' | 'warning' | 'error'

/** The result of one of the configuration checks that `check` runs. */
export interface Finding {
  readonly name: string
  readonly level: FindingLevel
  readonly message: string
  /** How to fix the reported problem. */
  readonly remedy?: string
  /** True for an error that is only logged when an app starts. Any other error prevents the start. */
  readonly allowsStart?: boolean
}

export const preventsStart = ({ level, allowsStart }: Finding): boolean => level === 'error' && allowsStart !== true

/** The locked table or row that a statement waited for. */
export interface LockedResource {
  /** The name of the table, or null if it is unknown. */
  readonly table: string | null
  /** The locked row, in the same form as `lockedRow` in the details of the statement's error. */
  readonly row: string | null
  /** True if the statement needs an exclusive lock on the table, so that readers also block it. Used only with PostgreSQL. */
  readonly byReaders?: boolean
}

/** A transaction that holds locks. A field is null if the engine does not report it, or hides it from this account. */
export interface LockHolder {
  /**
   * False if this transaction is only a possible blocker: it holds related locks, but is not known to hold the lock
   * that the blocked statement waited for.
   */
  readonly isSure: boolean
  /** The id of the server session, or null for a prepared transaction. */
  readonly session: number | null
  readonly user: string | null
  readonly application: string | null
  readonly address: string | null
  readonly state: string | null
  readonly transactionMs: number | null
  /** The SQL statement that an operator can run to terminate the session. */
  readonly endedBy: string | null
}

export interface Participant {
  readonly name: string
  readonly engine: string
  /** Identifies the server, the database and the schema, so that operators see each item once. Contains no password. */
  readonly location?: string | undefined
  /** True if a branch can be prepared. A participant that cannot prepare must be home, or the only participant. */
  readonly canPrepare: boolean
  /** True if the participant can store a decision in the transaction of a branch. */
  readonly canDecide: boolean
  /** Reads committed data, outside of any transaction. */
  readonly reader: ReadDatabase
  /** Returns a reader for one query. Its reads see the settings that its earlier reads have made, and no other reader does. */
  openReadScope?(): ReadDatabase

  begin(start: BranchStart): Promise<Branch>

  /**
   * Commits a prepared branch. Like `rollbackPrepared`, it is safe to call concurrently and repeatedly. It resolves
   * when the marker proves that the branch has ended as requested.
   *
   * After an error that the error table lists as `retryable`, call it again later. 'transaction-heuristic' means that
   * an operator ended the branch manually: the branch has ended the opposite way, or has disappeared without a marker.
   */
  commitPrepared(gid: string): Promise<void>
  /**
   * Rolls back a prepared branch. Inserts an 'aborted' marker before it resolves, so that a delayed prepare fails on
   * the existing marker.
   */
  rollbackPrepared(gid: string): Promise<void>
  /** Lists the branches that are prepared in this database and whose gid starts with `prefix`. */
  prepared(prefix: string): Promise<PreparedBranch[]>

  /** Returns how the branch ended according to its marker, or null if there is no marker. */
  marker(gid: string): Promise<BranchEnd | null>
  /** Returns the subset of `gids` that have a 'committed' marker. */
  marked?(gids: readonly string[]): Promise<string[]>
  /** Returns up to `limit` gids that start with `prefix` and have a 'committed' marker. */
  markers?(prefix: string, limit: number): Promise<string[]>
  /**
   * Determines the final result of a branch that is not prepared, by inserting an 'aborted' marker unless the branch
   * has already written its marker. If a session still holds the lock on the marker, throws 'sql-busy' after a timeout,
   * and the caller should retry.
   */
  settle(gid: string): Promise<BranchEnd>

  /** Returns the decision for this gid, or null if there is none. Called only on home. */
  decision(gid: string): Promise<Decision | null>
  /**
   * Stores an 'abort' decision unless the gid already has a decision, which the primary key enforces. Returns the
   * decision that is in effect. Called only on home. `waitMs` is for an engine whose writers take turns, such as SQLite.
   */
  decideAbort(gid: string, participants: readonly string[], waitMs?: number): Promise<Decision>
  /** Lists the decisions whose gid starts with `prefix`, oldest first. Called only on home. */
  decisions(prefix: string, limit: number): Promise<Decision[]>
  /**
   * Deletes the decisions and markers of these gids. Call it only when all their branches have ended, and no process
   * will query them again.
   */
  forget(gids: readonly string[]): Promise<void>
  /**
   * Conditionally adds one decision and deletes other decisions and markers.
   *
   * If every gid in `needs` has a decision or a 'committed' marker, inserts `adds` unless it exists, and then deletes
   * the decisions and markers of `drops`. Otherwise resolves with false and changes nothing. All steps run on the same
   * server, even during a failover.
   */
  exchange?(change: {
    readonly needs: readonly string[]
    readonly adds: Decision | null
    readonly drops: readonly string[]
  }): Promise<boolean>

  /**
   * Raises the epochs of partitions, so that older owners are refused from then on. Waits for the branches that have
   * locked these epochs. Throws 'epoch-outdated' if a stored epoch is higher.
   *
   * Set `olderAreDead` if no older owner of the deployment can still commit. The sessions that such an owner left on
   * the server are then terminated, if the account is allowed to do so.
   */
  raiseEpochs(epochs: readonly PartitionEpoch[], olderAreDead?: boolean): Promise<void>
  /**
   * Terminates the sessions of the deployment's owners with a lower epoch, as far as the account is allowed to. Their
   * open branches are rolled back, and their prepared branches stay prepared.
   */
  terminateOlderOwners?(epoch: PartitionEpoch): Promise<void>

  /** Returns idempotent SQL that creates or upgrades Headrace's tables in this database, followed by the user's `schema`. */
  migration(): string
  migrate(): Promise<void>
  /** Moves Headrace's tables to this schema, where `migrate` and `check` then expect them. Returns messages on what was done. */
  move?(schema: string): Promise<string[]>
  /**
   * Checks connectivity, privileges, settings and tables, to report problems before they cause failures. Errors come
   * first in the result. Set `asHome` if this database is the app's home.
   */
  check(asHome?: boolean): Promise<Finding[]>
  /**
   * Runs only the part of `check` that reports a server on which the guarantees do not hold or have not been tried,
   * such as Citus. Reads no table of Headrace or of the app, so it does not wait for their locks.
   */
  checkEngine?(): Promise<Finding[]>
  /** Returns the limits that apply to this participant's connections. */
  connectionLimits?(): Promise<ServerConnectionLimit[]>
  /** Throws 'disk-full' unless the server has space to write about one more megabyte. Changes no table. */
  checkRoom?(): Promise<void>
  /** Lists the transactions that hold, or may hold, a lock on the row or its table, oldest first. Takes no row locks itself. */
  holders?(resource: LockedResource): Promise<LockHolder[]>
  /**
   * Reports that the server has stopped responding, so that later calls use new connections. Returns a function that
   * terminates the transactions that are open now. That function spares any transaction that has received data from the
   * server in the meantime.
   */
  doubt?(): () => void
  /** Rolls back open branches, and rejects new calls and calls in flight. Does not wait for the server. Prepared branches stay prepared. */
  close(): Promise<void>
}

/** A store for decisions. Every participant with `canDecide` is one, and a log outside the databases can be one too. */
export type DecisionLog = Pick<Participant, 'name' | 'decision' | 'decideAbort' | 'decisions' | 'forget'> & {
  /**
   * Implemented by a decision store that can write the commit decision itself, so that a commit needs no `decide`
   * callback. Must be called before any branch is prepared.
   *
   * Call the returned function when all branches are prepared. It resolves when the 'commit' decision is durable. It
   * throws 'transaction-unknown' if it is unknown whether the decision was stored. After any other error, the decision
   * is not stored and never will be.
   */
  beginDecision?(gid: string): Promise<(participants: readonly string[]) => Promise<void>>
}

export interface ServerConnectionLimit {
  /** Participants that share this limit report the same id. */
  readonly id: string
  /** What an operator must raise, such as 'max_connections'. */
  readonly setting: string
  readonly max: number
}

export interface ConnectOptions {
  /** The limit that this participant shares with the other participants of the process. A pool of the user ignores it. */
  readonly budget?: ConnectionBudget | undefined
  /** The maximum number of concurrent branches. Default: the size of the database's connection pool. */
  readonly branchesMax?: number | undefined
  /** How long the caller may leave a branch idle, in milliseconds. A lower idle timeout of the server is raised to this value. */
  readonly idleMsMin?: number | undefined
  /** The name of the app. Migrations and checks use it to distinguish the app's tables from those of other apps. */
  readonly app?: string | undefined
  /** The PostgreSQL schema of a partition's home. It replaces the schema of Headrace's own tables. */
  readonly homeSchema?: string | undefined
  /**
   * True if other partitions rely on the row locks of `tables`. Under 'repeatable read', a lock protects no later read, so
   * PostgreSQL then uses 'serializable'.
   */
  readonly sharesLocks?: boolean | undefined
}

/** The handle of a database that can take part in global transactions. Its `connect` method creates the participant. */
export interface ParticipantHandle<Name extends string = string> extends DatabaseHandle<Name> {
  /**
   * True for a database that runs inside the process, such as a SQLite file. In an app, home commits such a database
   * itself, so only a standalone coordinator calls `connect`. Default: false.
   */
  readonly embedded?: boolean
  /**
   * Present if Headrace creates the pools. `poolMax` is undefined unless the user has set it. `extraPerCommit` counts the
   * connections that a commit needs beside its own.
   */
  readonly poolSizes?: { readonly poolMax: number | undefined; readonly readersMax: number; readonly extraPerCommit?: number }
  /** Present if the database consists of one shard for each partition. Only the handles of the shards can then connect. */
  readonly shards?: readonly ParticipantHandle<Name>[]
  /**
   * Creates the participant. It connects lazily, so this call resolves even if the server is unavailable. Throws if the
   * driver library is missing or an option is invalid.
   */
  connect(options?: ConnectOptions): Promise<Participant>
}

type AnyMethod = (...args: unknown[]) => Promise<unknown>

/**
 * Builds a `Database` for the wrappers that track, delay or refuse calls. Each wrapper should add only one stack frame,
 * because an error keeps ten, and a dead letter shows the handler's line from them.
 */
export function databaseFrom(methodOf: (name: keyof Database) => AnyMethod): Database {
  return {
    sql: methodOf('sql'),
    run: methodOf('run'),
    selectIn: methodOf('selectIn'),
    insertMany: methodOf('insertMany'),
    updateMany: methodOf('updateMany'),
    addMany: methodOf('addMany'),
    upsertMany: methodOf('upsertMany'),
    deleteIn: methodOf('deleteIn'),
  } as Database
}

export const methodsOf = (database: Database) => database as Record<keyof Database, AnyMethod>
