/**
 * Defines the interface of home, the database that stores Headrace's own state: command ids, outcomes, waiting
 * commands, dead letters, events and follow-ups. A batch takes effect when home commits it.
 *
 * An implementation must guarantee the following:
 * - `append` and `commit` resolve only after their data is on disk, or is stored by the engine's own quorum.
 * - `commit` is atomic. Either its whole record and all changes to the batch's databases take effect, or nothing does.
 * - A write with an older epoch than home has seen is refused with 'fenced'. The check runs in the same transaction as
 *   the write.
 * - Only one batch runs at a time. Other writes wait until the batch ends.
 *
 * A blocked key whose `retryAt` is 0 is due for a retry at once.
 */
import type { Database, DatabaseHandle, ReadDatabase } from '../databases/contract.ts'
import type { Decision, DecisionLog } from '../databases/participant-contract.ts'
import type { DeadItem, Refusal } from '../components/queue/outbox/feed-contract.ts'
import type { HealthProbe } from '../std/async/health-probe.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import type { FollowUpChanges, FollowUpOrigin, FollowUpStore } from './follow-up-contract.ts'
import type { EntrySearch, OutcomeSearch, OutcomeSummary, SearchPage } from './history-contract.ts'
import type { Partition } from './partition-contract.ts'
import type { Semaphore } from '../std/async/semaphore.ts'

/** A command that was accepted and has no outcome yet. */
export interface Entry {
  /**
   * The command's place in the order of all commands. Positions increase and are never reused. The position is also the
   * version of the data that the command writes.
   */
  readonly position: number
  /** The ordering key. Commands with the same key are applied in order of position. */
  readonly key: string
  /**
   * The command's id, unique across home. It combines the command name, the tenant and the id that the caller supplied
   * (see `scopedId`).
   */
  readonly id: string
  readonly command: string
  readonly tenant: string
  /** The identity of the caller as JSON text, or an empty string if no caller was identified. */
  readonly caller: string
  /** The command's input as JSON text. */
  readonly input: string
  /** The digest of the input (see `digestOfJson`). It distinguishes a retry from a different command that reuses the id. */
  readonly digest: string
  /** The time when the command was accepted, in milliseconds since 1970. */
  readonly acceptedAt: number
  /** How many times the command has failed while it ran alone, by throwing, hanging or crashing its process. */
  readonly attempts: number
  /** How many times the owner's process was killed externally while this command ran alone. */
  readonly kills: number
  /**
   * True if the command was in the batch when an owner crashed or hung. Suspects run in groups that shrink with each
   * crash (`owner/failures/suspect-groups.ts`).
   */
  readonly suspect: boolean
  /** The W3C trace context of the command, if any (see `parseTraceparent`). */
  readonly traceparent?: string | undefined
  /** Present if the app itself sent the command, as a follow-up or by a schedule. */
  readonly followUp?: FollowUpOrigin | undefined
  /** Present instead of `followUp` if the command only holds the place of a follow-up (`owner/follow-ups/placeholders.ts`). */
  readonly placeholderOf?: FollowUpOrigin | undefined
}

/** Describes a command that home already has under a given id. */
export interface KnownId {
  readonly id: string
  /** 'waiting' if the command is stored in home and has no outcome yet, or 'decided' if it has an outcome. */
  readonly known: 'waiting' | 'decided'
  readonly digest: string
}

export type OutcomeStatus = 'committed' | 'rejected' | 'failed'

/** The outcome of a command. Callers receive exactly the bytes that are stored. */
export interface StoredOutcome {
  readonly id: string
  readonly status: OutcomeStatus
  readonly digest: string
  /** The outcome document as JSON text. */
  readonly body: string
  readonly position: number
  /**
   * The time when the outcome was decided, in milliseconds since 1970. This is for display only. Retention is measured
   * by how long home has been open.
   */
  readonly at: number
  /** The outcomes of other commands with this id. They were in different partitions before the number of partitions changed. */
  readonly duplicates?: readonly StoredOutcome[]
}

export interface DeadLetter extends Omit<Entry, 'suspect'> {
  readonly code: string
  readonly message: string
  /**
   * Where the handler or `perform` threw: the error's class, its causes, and the first stack frames in the app's code,
   * one per line. Absent if the thrown value was not an `Error`, or was Headrace's own error without such a frame.
   */
  readonly stack?: string | undefined
  readonly diedAt: number
  /** True if this dead letter blocks the later commands with the same key. */
  readonly blocks: boolean
}

/** Selects a page of the dead letters after a given position, oldest first. */
export interface DeadLetterPage {
  readonly after: number
  readonly limit: number
  /** The dead letter that reaches this stored size is the last one on the page. */
  readonly bytesMax?: number
}

export interface RedriveResult {
  readonly position: number
  readonly key: string
  /**
   * Undefined if the redrive queued the dead letter's command again.
   *
   * Otherwise the command's id had expired and was reused, and this field is the state of the newer command: 'waiting',
   * or 'decided' if it was applied or rejected. An id is applied only once, so the dead letter was dropped instead of
   * being redriven.
   */
  readonly known: KnownId['known'] | undefined
  /**
   * True if the commands of the dead letter's key now resume. Always false while another dead letter blocks the key.
   * Otherwise it is true if the redrive queued the command again, or if the dead letter was dropped and had blocked its
   * key. The result of `drop` has the same field.
   */
  readonly blocked: boolean
  /**
   * Present if the dead letter was a follow-up that had not run, such as one whose `perform` failed. The follow-up with
   * this number is due again.
   */
  readonly rescheduled?: number
  /** True if a rescheduled follow-up is also parked, because its dead letter had blocked its key. */
  readonly isParked?: boolean
}

/** An event that a command emitted. It is published after the command has committed. */
export interface StoredEvent {
  readonly topic: string
  /** The ordering key. Events with the same topic and key are published in order. */
  readonly key: string
  /** The event's id. It stays the same if the event is published more than once. */
  readonly id: string
  /** The event's headers as JSON text. */
  readonly headers: string
  /** The message body as JSON text. */
  readonly body: string
  /** The time when the event was emitted, in milliseconds since 1970. */
  readonly at: number
}

export interface QueuedEvent extends StoredEvent {
  /** The sequence number, which increases in commit order. */
  readonly n: number
  /** The reason why the event can never be published. Only set on dead events. */
  readonly refusal?: Refusal | undefined
}

/** A message from a command log that is not a valid command. It is stored as a dead event, which a redrive publishes again. */
export interface SetAsideEvent extends StoredEvent {
  readonly refusal: Refusal
}

/** A key whose commands are parked. The commands stay in home until the first of them may be retried. */
export interface BlockedKey {
  readonly key: string
  /**
   * The time after which the key's first command is retried, in milliseconds since 1970. Null if the key stays blocked
   * until a dead letter is redriven or dropped.
   */
  readonly retryAt: number | null
  /** The number of commands with this key that are parked in home. */
  readonly parked: number
}

/** Selects the first parked commands of the given keys. `keys` must not contain duplicates. */
export interface ParkedPage {
  readonly keys: readonly string[]
  /** The maximum number of commands per key. Home reads no more than this for a key, however many commands the key has. */
  readonly keyLimit: number
  readonly limit: number
  readonly bytesMax: number
}

/** The records that home commits atomically with a batch's changes to the app's databases. */
export interface BatchRecord {
  /** The highest command position that has been assigned so far. The next owner assigns only higher positions. */
  readonly position: number
  readonly outcomes: readonly StoredOutcome[]
  /** The positions of stored commands that have an outcome after this batch. The commit deletes these commands from home. */
  readonly done: readonly number[]
  /** The commands to park until their key is unblocked. Each replaces the stored version of the command, if there is one. */
  readonly parked: readonly Entry[]
  /**
   * The keys to block, or whose retry time changes. A key is unblocked when its last parked command is done. The
   * exception is a key whose `retryAt` is null, which a dead letter keeps blocked.
   */
  readonly blocked: readonly { readonly key: string; readonly retryAt: number | null }[]
  readonly dead: readonly DeadLetter[]
  /** The events that the committed commands emitted, in order. */
  readonly events: readonly StoredEvent[]
  /** The keys of the cached query results that the batch invalidates. Other nodes that share home read these keys. */
  readonly stale: readonly string[]
  /** The new read positions in the command log, in a format that the owner defines. If omitted, they do not change. */
  readonly positions?: string | undefined
  /** This commit stores these messages as dead events, and advances the read positions past them. */
  readonly setAside?: readonly SetAsideEvent[] | undefined
  readonly followUps?: FollowUpChanges | undefined
  /** True if the handlers of several commands have run. A home may then refuse the commit, so that the batch is split. */
  readonly isShared?: boolean | undefined
}

export interface Committed {
  /** The version of the data that the batch wrote. It increases with every commit that changes a database. */
  readonly version: number
  /**
   * Null if the batch is already visible in every database. Otherwise a promise that resolves when it is. Outcomes are
   * not sent before then, because a query must never return data that is older than a reported outcome.
   *
   * The promise never rejects. It never resolves if home fails or closes first.
   */
  readonly visible: Promise<void> | null
}

/** One batch's transaction over its databases. The database handles refuse calls after the batch has ended. */
export interface Batch {
  /** The stored outcomes of the ids passed to `begin`. Ids without an outcome are omitted. */
  readonly outcomes: ReadonlyMap<string, StoredOutcome>
  /** The waiting commands that home stores under the ids passed to `begin`. */
  readonly waiting: ReadonlyMap<string, KnownId>
  database(name: string): Database
  /** Returns a reader of a database server's committed rows, outside of the batch's transaction. */
  committed?(name: string): ReadDatabase | undefined
  /**
   * The error of the first database call that failed since the last rollback to a savepoint, or null if no call failed.
   *
   * This is the only reliable way to distinguish a storage failure from a handler failure, because a handler can throw
   * any error, including a storage error.
   */
  readonly failure: unknown
  /** True if the batch was begun behind a commit that has returned an error. The batch can then only be aborted. */
  readonly isAbandoned?: boolean
  /**
   * Returns true if a database call is in flight and its server does not respond to a probe within `ms` milliseconds.
   * Also true if the call is queued behind a savepoint that has had no response. A home that uses only SQLite files has
   * no such calls.
   */
  stalled?(ms: number): Promise<boolean>
  /** Sets the timeout for row locks in the whole batch (see `Branch.waitForRows`). SQLite files have no row locks. */
  waitForRows?(ms: number): Promise<void>
  /**
   * Sends all statements that `calls` starts to the server in one message.
   *
   * If `withCommit` is true, the statements are sent in the same message as the commit. The caller must then not await
   * the statements, and may only call `commit` or `abort` afterwards. If one of the statements fails, `commit` fails
   * too.
   */
  pipelineCalls?<T>(calls: () => T, withCommit: boolean): T
  /** The number of round trips to database servers that the batch's calls have made so far. */
  readonly roundTrips?: number
  /**
   * Ends the scope of one command, or of commands that were applied together, after the calls made so far. Deferred
   * constraints are checked, and then the settings that the scope has changed are undone. A commit ends the last scope.
   *
   * If `waits` is true, a violation rejects this call, and a rollback to a savepoint can undo it. Otherwise a database
   * server may get the check with its next message, which saves a round trip. A violation then fails the whole batch.
   */
  endScope?(waits: boolean): Promise<void>
  /**
   * True if the current scope wrote a table with a constraint trigger, or with a deferrable unique or exclusion
   * constraint. Such a constraint may accept the rows of several commands, although it would refuse one of them alone.
   */
  readonly wroteCheckedTable?: boolean
  /** Returns the search paths under which the scope's finished calls have used a table. '' stands for the usual path. */
  searchPathsOf?(database: string, table: string): string[]
  /** Sets a savepoint on all databases of the batch. */
  savepoint(): Promise<void>
  rollbackToSavepoint(): Promise<void>
  releaseSavepoint(): Promise<void>
  /**
   * Commits the batch, and resolves when the commit in home is durable. If the promise rejects, nothing was written.
   * The exceptions are 'storage-failed' and 'fenced', after which only the next owner can determine whether the batch
   * committed.
   *
   * If an earlier database call failed and was not rolled back to a savepoint, the commit fails with that call's error.
   */
  commit(record: BatchRecord): Promise<Committed>
  /** Never throws. */
  abort(): Promise<void>
}

export interface HomeCounts {
  /** The number of waiting commands that are stored in home, including parked commands. */
  readonly waiting: number
  readonly waitingBytes: number
  readonly parked: number
  /** The number of stored outcomes. The old outcome of a redriven command is still counted until it expires. */
  readonly outcomes: number
  readonly dead: number
  readonly blockedKeys: number
  /** The number of events that are waiting to be published. */
  readonly events: number
  /** The number of dead events. */
  readonly deadEvents: number
  /** The number of stored follow-ups. */
  readonly followUps: number
  /** The time when the oldest waiting command was accepted, or null if no command is waiting. */
  readonly oldestAcceptedAt: number | null
}

/** Counts that home keeps in memory. Each field changes with the commit that changes its rows, and reading it costs nothing. */
export type LiveCounts = Pick<HomeCounts, 'outcomes' | 'dead' | 'events' | 'deadEvents' | 'followUps'>

/** The `retry` options for reads while home is unavailable. */
export const readRetryOptions = Object.freeze({ maxElapsedMs: 10_000, baseMs: 50, maxMs: 50 })

/** The counts to report while home is not open. */
export const noCounts: HomeCounts = Object.freeze({
  waiting: 0,
  waitingBytes: 0,
  parked: 0,
  outcomes: 0,
  dead: 0,
  blockedKeys: 0,
  events: 0,
  deadEvents: 0,
  followUps: 0,
  oldestAcceptedAt: null,
})

/** The disk usage of a home in a SQLite file, in bytes. Free pages inside the file count as available space, not as used space. */
export interface HomeSpace {
  /** The size of the data in the home file, including the app's own rows. */
  readonly homeBytes: number
  /** The used space on the whole disk. */
  readonly usedBytes: number
  readonly leftBytes: number
  /** The size of the free pages inside the home file. */
  readonly reusableBytes: number
}

/** A table of expired outcomes that cannot be truncated, because another session has been reading it for `ms`. */
export interface BlockedCleanup {
  readonly database: string
  /** The table name, qualified with its schema. */
  readonly table: string
  readonly ms: number
}

/** The health of one database server other than home (see `servers/server-monitor.ts`). */
export interface ServerHealth {
  readonly name: string
  readonly healthProbe: Pick<HealthProbe, 'reason' | 'error'>
  /**
   * True if the next probe must write. Set after a failed write, because a read-only server passes a probe that only
   * reads. The next successful write probe clears the flag.
   */
  mustWrite: boolean
  /** True once this owner has committed a batch that wrote to the server. */
  readonly wasWritten: boolean
  /** Returns true if a batch was written recently. Setting it starts the periodic probes, which stop when home closes. */
  hasRecentWrite: (() => boolean) | null
  /** Throws the reason if a batch could not begin on the server now. Writes nothing unless `mayWrite` is true. */
  probeOnce(mayWrite: boolean): Promise<void>
}

/** A batch that an earlier owner has decided, and that may not be visible in all of its databases yet. */
export interface InheritedBatch {
  readonly gid: string
  /** The databases in which the batch may not be visible yet. */
  readonly databases: readonly string[]
  /** The ids of the commands whose outcomes must not be reported before the batch is visible. */
  readonly ids: readonly string[]
  /** The keys of the cached query results that the batch invalidates. Null stands for all keys. */
  readonly stale: readonly string[] | null
  /** Resolves with true when the batch is visible in every database, or with false if home closes first. */
  readonly ended: Promise<boolean>
}

/** The searches for operators (see history-contract.ts). */
export interface HistoryStore {
  /**
   * Searches the outcomes in about the reverse order of their commits. Outcomes that are committed after the first page
   * do not shift the later pages. Throws 'parameter-invalid' if `before` did not come from this kind of home.
   */
  outcomes(search: OutcomeSearch): Promise<SearchPage<OutcomeSummary, string>>
  /** Searches the waiting commands, including the parked ones, from the highest position down. */
  waiting(search: EntrySearch): Promise<SearchPage<Entry, number>>
  /** Searches the dead letters, from the highest position down. */
  deadLetters(search: EntrySearch): Promise<SearchPage<DeadLetter, number>>
  /** Returns the waiting commands that home stores under the given ids. */
  waitingWithIds(ids: readonly string[]): Promise<Entry[]>
}

export interface Home {
  /** The first command position that this owner may assign. */
  readonly firstPosition: number
  /** True if several nodes can share this home. The next owner may then run another version of the app. */
  readonly shared: boolean
  /** The number of committed but incompletely applied batches that recovery finished at startup. */
  readonly redone: number
  /** True if the previous owner did not close home cleanly. The first waiting commands in home may have caused the crash. */
  readonly interrupted: boolean
  /** The command that was running alone when the previous owner stopped, or null if no command was. */
  readonly lastAttempted: Entry | null
  /** The `batchSize` that the previous owners passed to `suspect` last. Null if a batch has committed or run alone since then. */
  readonly lastBatchSize: number | null
  readonly followUps: FollowUpStore
  readonly history: HistoryStore
  /** The batches of earlier owners that are not visible yet. Only a shared home opens while a database is unavailable. */
  readonly inherited?: readonly InheritedBatch[]

  /**
   * Persists commands in the given order. Skips and returns the commands whose id home already has. Suspects are parked
   * immediately, and their keys are blocked with `retryAt` 0. `followUps` takes effect in the same commit.
   */
  append(entries: readonly Entry[], followUps?: FollowUpChanges): Promise<KnownId[]>
  /**
   * Returns the waiting commands after position `after` that are not parked, in order of position. Returns at least one
   * command if any exists, even if it exceeds `bytesMax`.
   */
  read(options: { readonly after: number; readonly limit: number; readonly bytesMax: number }): Promise<Entry[]>
  /** Like `read`, for the first parked commands of the given keys. */
  parked(page: ParkedPage): Promise<Entry[]>
  /**
   * Marks stored commands as suspects, parks them, and blocks their keys with `retryAt` 0. `batchSize` announces that a
   * batch of so many commands is about to run (see `lastBatchSize`).
   */
  suspect(positions: readonly number[], batchSize?: number): Promise<void>
  /** Records that a parked command is about to run alone, and increments its `attempts`. Resolves when the record is on disk. */
  recordAttempt(position: number): Promise<void>
  /** Records that the process was killed externally during the last attempt. Decrements `attempts` and increments `kills`. */
  recordKill(position: number): Promise<void>

  /**
   * Begins a batch on the given databases, and looks up the given command ids. If `databases` is empty, the batch
   * writes only outcomes.
   *
   * If `mayDefer` is true and home knows that all ids are new, home may delay BEGIN and send it with the first
   * statement.
   */
  begin(databases: readonly string[], ids: readonly string[], mayDefer?: boolean): Promise<Batch>
  /**
   * Like `begin` with `mayDefer`, while the previous batch waits for the response to its commit. The new batch's statements follow
   * that commit on its connection, and no other write comes between the two. The new batch may commit only after the previous one
   * has. Returns null if no such commit is in flight, or if another write is waiting.
   */
  beginBehindCommit?: ((ids: readonly string[]) => Promise<Batch> | null) | undefined

  /**
   * Returns the stored outcomes for the given ids. Home may recognize new ids from memory alone, so a result does not
   * prove that the database is reachable or that this process still owns home. A read for the batch `loop`
   * never waits behind the reads for callers.
   */
  outcomes(ids: readonly string[], purpose?: 'loop'): Promise<Map<string, StoredOutcome>>
  /** Returns the waiting commands that home stores under the given ids, using a single read. `purpose` is as in `outcomes`. */
  waitingAmong(ids: readonly string[], purpose?: 'loop'): Promise<Map<string, KnownId>>
  /** The cost does not depend on how many commands are waiting. */
  counts(): Promise<HomeCounts>
  readonly liveCounts: LiveCounts
  /** Returns the command log's read positions from the last commit that set `positions`, or null if no commit has set them. */
  positions(): Promise<string | null>
  /** Scans every parked command, so it is meant for startup. */
  blockedKeys(): Promise<BlockedKey[]>

  deadLetters(page: DeadLetterPage): Promise<DeadLetter[]>
  /** Returns the stored size of each of these dead letters that exists, by position. Does not load their inputs. */
  deadLetterBytes(positions: readonly number[]): Promise<Map<number, number>>
  deadLetter(position: number): Promise<DeadLetter | null>
  /**
   * Redrives dead letters in one commit. Each command is parked at its original position with zero attempts, and its
   * outcome is deleted. Its key gets `retryAt` 0 unless another dead letter blocks the key. If a newer command has
   * reused the id, the dead letter is dropped instead (see `RedriveResult.known`).
   *
   * `wanted` filters the dead letters. It is called for each existing dead letter in order of position, while nothing
   * else writes to home. The result lists the selected dead letters in the same order.
   */
  redrive(positions: readonly number[], wanted?: (deadLetter: DeadLetter) => boolean): Promise<RedriveResult[]>
  /**
   * Deletes a dead letter. The command's outcome stays 'failed'. If the dead letter blocked its key, the key resumes
   * (`retryAt` 0) unless another dead letter blocks the key. Also deletes the row of the dead letter's follow-up. Returns null
   * if the dead letter does not exist.
   */
  drop(position: number): Promise<{ readonly key: string; readonly blocked: boolean } | null>

  /** Returns the first events after this number, in order, including dead ones. Numbers are not reused while home is open. */
  events(limit: number, after?: number): Promise<QueuedEvent[]>
  /**
   * Skips the events of the given topics, at a much lower cost than reading them. Returns the event number up to which
   * the caller can skip, at most `after + spanMax`. Every event with a number above `after` and up to the returned
   * number is waiting to be published to one of these topics. Events that are stored later get higher numbers.
   */
  skipEvents(topics: readonly string[], after: number, spanMax: number): Promise<number>
  /** Deletes the waiting events with the given numbers, after their queue has accepted them. */
  deleteEvents(numbers: readonly number[]): Promise<void>
  /**
   * Marks the given events as dead if they have a `refusal`, and as waiting otherwise. Each event keeps its number.
   * Skips events that are already in that state or no longer exist. Returns the number of changed events.
   */
  markEvents(events: readonly QueuedEvent[]): Promise<number>
  /** Returns dead events in order. The `position` of each item is the event's number. */
  deadEvents(options: { readonly after: number; readonly limit: number }): Promise<DeadItem[]>
  /** Returns false if no dead event has this number. */
  dropEvent(n: number): Promise<boolean>

  /** Returns the committed batches that a server has not confirmed yet, with their ages. Does not query any database. */
  inDoubt?(): readonly { readonly databases: readonly string[]; readonly ms: number }[]

  /** Returns the disk usage of a home in a SQLite file, or null if the usage cannot be determined at the moment. */
  space?(): HomeSpace | null

  /** Commits a small test write, to check whether home accepts writes again after a transient failure. */
  probe(): Promise<void>
  /** Sends a single probe to the server that hosts home. Does not delay batches, and never rejects. */
  isResponsive?(): Promise<boolean>
  /** Like `isResponsive`, but also false if the server refuses this owner a session, is read-only, or has another owner. */
  isOwned?(): Promise<boolean>
  /** A counter that increases with each commit by this owner. Only a home that implements `isOwned` has this counter. */
  readonly batch?: number
  /** The health of the app's database servers other than home. */
  readonly servers?: readonly ServerHealth[]
  /** Throws 'disk-full' if a server, including home's, is out of disk space. Checks only the participants with `checkRoom`. */
  checkCapacity?(): Promise<void>
  /**
   * Deletes some of the expired outcomes, oldest first, and returns how many were deleted. The owner calls this method
   * periodically, and repeats the call until it returns 0.
   *
   * The outcome of a dead letter is kept as long as the dead letter exists, because its command may still be applied.
   *
   * Throws 'storage-failed' if home's storage was deleted or replaced. If home has failed earlier, throws that error
   * again.
   */
  prune(): Promise<number>
  /** Returns the table that currently prevents `prune` from freeing disk space, or null. Does not query the database. */
  blockedCleanup?(): BlockedCleanup | null
  /**
   * Closes home after flushing everything to the files, so that the next start has nothing to redo. A batch that is
   * open or beginning is aborted. Other writes that were already requested finish first.
   *
   * If several nodes share home, `successor` names the node that should become the next owner.
   */
  close(successor?: string): Promise<void>
}

/** A batch whose commit can also store the commit decision of a distributed transaction on database servers. */
export interface DecidingBatch extends Batch {
  commit(record: BatchRecord, decisions?: BatchDecisions): Promise<Committed>
}

/** Returns the rows that a commit adds to home's decisions, given the number of the batch. The first row is the decision to commit. */
export type BatchDecisions = (batch: number) => readonly Decision[]

/** A home whose commits can also store the commit decision of a distributed transaction on database servers. */
export interface DecidingHome extends Home {
  begin(databases: readonly string[], ids: readonly string[], mayDefer?: boolean): Promise<DecidingBatch>
  /** A unique id that is generated when home is created, and never changes. */
  readonly identity: string
  /** The epoch under which this owner writes to the servers. It never changes, and is higher than that of every previous owner. */
  readonly epoch: number
  readonly decisions: DecisionLog
  /** Reports that the batch with this gid is visible in every database. Only a shared home has this method and the next two. */
  markFinished?(gid: string): void
  /** Reports that all batches of earlier owners are visible in this database. */
  markRecovered?(database: string): void
  /**
   * Called when a server has refused this owner's epoch. Either a newer owner exists, or home has lost takeovers. Makes
   * all later calls fail with 'fenced', after ensuring that the next owner's epoch is high enough. Never rejects.
   */
  stopAsOutdated?(refusal: HeadraceError): Promise<void>
}

export interface HomeOptions {
  readonly app: string
  readonly dataDir: string
  readonly databases: readonly DatabaseHandle[]
  /** The name of the database that is home. If null, home is a separate SQLite file in the data directory. */
  readonly home: string | null
  /** Present if home belongs to a partition. */
  readonly partition?: Partition | undefined
  /** True if the database's own tables are the sealed root of an app with partitions (see `partition-contract.ts`). */
  readonly isRoot?: boolean
  /** The maximum time to wait for database servers at startup. */
  readonly databaseWaitMs: number
  /** True if a running node is restarting this process. A restart also waits for a server whose certificate is refused. */
  readonly isRestart?: boolean
  /** Aborted when the app is asked to stop. This cancels any wait for an unavailable database. */
  readonly stopping?: AbortSignal | undefined
  /** The timeout for each statement on a database server. */
  readonly statementTimeoutMs: number
  readonly outcomeRetentionMs: number
  /** Equal on two nodes if their owners produce the same tags for live queries. Undefined if the app has no live query. */
  readonly taggingKey?: string | undefined
  /**
   * The queue on a server from which the app reads its commands. `name` is null if the app uses no such queue.
   *
   * Home stores the queue's name and refuses a different queue with 'queue-differs', because accepted commands may
   * still be waiting in the previous queue. To leave such commands behind, set `name` to null and `leave` to true.
   *
   * If the whole option is null, the stored name is neither checked nor changed.
   */
  readonly queue: { readonly name: string | null; readonly leave: boolean } | null
}

export type OpenHome = (options: HomeOptions) => Promise<Home>

/** Read-only connections to the committed data in an app's databases. They work in any process, concurrently with the owner. */
export interface Readers {
  database(name: string): ReadDatabase
  /** Returns the readers for one call of a query's `load`. A snapshot is used for at most `timeoutMs`. */
  openRun(options: { readonly hasSnapshots: boolean; readonly timeoutMs: number; readonly rank: QueryRank | null }): QueryRun
  /** Limits the outermost queries that keep snapshots by their rank, so that each database has a connection left for other queries. */
  readonly rankPermits: Semaphore
  /** Reports how many times the connection to home has timed out. If the count has changed, later reads use new connections. */
  observeTimeouts(timeoutCount: number): void
  close(): Promise<void>
}

/** The priority of a query that has lost a snapshot, or that such a query has called. See `snapshot-permits.ts`. */
export interface QueryRank {
  /** The positions of the query's callers, outermost first, and then its own position. They start at 1. */
  readonly positions: readonly number[]
  /** Resolves when the outermost query has one of the `rankPermits`, or has ended. */
  admit(): Promise<unknown>
}

export interface QueryRun {
  database(name: string): ReadDatabase
  /** True if a read came after its snapshot had ended. Otherwise all reads of a database have seen the same commits. */
  readonly isLost: boolean
  /** Releases the connections in the background. */
  close(): void
}

export type OpenReaders = (options: Pick<HomeOptions, 'dataDir' | 'databases' | 'statementTimeoutMs'>) => Promise<Readers>

/** Names a home that is a separate file. Database names cannot contain a dot, so 'home.file' never conflicts. */
export const defaultHomeName = (databases: readonly string[]): string => (databases.includes('home') ? 'home.file' : 'home')
