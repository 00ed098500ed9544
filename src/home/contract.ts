/**
 * Home: the database that remembers. It holds ids, outcomes, waiting commands,
 * dead letters and events, and its commit decides a batch.
 *
 * An implementation keeps these promises:
 * - `append` and `commit` resolve only when what they wrote is on disk, or held
 *   by the engine's own quorum.
 * - `commit` makes everything in its record and everything done on the
 *   databases of the batch true at once, or nothing of it.
 * - A write under an older epoch than home has seen is refused ('fenced'), in
 *   the same transaction.
 * - One batch at a time; other writes wait for the end of the batch.
 */
import type { Database, DatabaseHandle, ReadDatabase } from '../databases/contract.ts'
import type { Decision, DecisionLog } from '../databases/participant-contract.ts'
import type { DeadItem, Refusal } from '../queue/outbox/feed-contract.ts'
import type { HealthProbe } from '../std/async/health-probe.ts'

/** A command that was accepted and has no outcome yet. */
export interface Entry {
  /** Its place in the order of all commands; grows, never reused. Also the version of what it writes. */
  readonly position: number
  /** What orders it: commands with the same key are applied in order of position. */
  readonly key: string
  /** Unique in all of home: command, tenant and the caller's id (`scopedId`). */
  readonly id: string
  readonly command: string
  readonly tenant: string
  /** Who sent it, as JSON text; empty when nobody said. */
  readonly caller: string
  /** The input as JSON text. */
  readonly input: string
  /** Digest of the input (`digestOfJson`), to tell a retry from another command under the same id. */
  readonly digest: string
  /** When it was accepted, in milliseconds since 1970. */
  readonly acceptedAt: number
  /** How often it failed alone: it threw, hung, or ended its process. */
  readonly attempts: number
  /** How often its process was killed from outside while it ran alone. */
  readonly kills: number
  /** A suspect: it was in a batch whose owner died or hung. It runs alone, and its try is on record before it runs. */
  readonly suspect: boolean
  /** The trace that it belongs to, if any (`parseTraceparent`). */
  readonly traceparent?: string | undefined
}

/** A command that home knows already under this id. */
export interface KnownId {
  readonly id: string
  /** 'waiting' when home keeps the command, 'decided' when it has an outcome. */
  readonly known: 'waiting' | 'decided'
  readonly digest: string
}

export type OutcomeStatus = 'committed' | 'rejected' | 'failed'

/** What became of a command, as it is stored and answered, byte for byte. */
export interface StoredOutcome {
  readonly id: string
  readonly status: OutcomeStatus
  readonly digest: string
  /** The outcome document as JSON text. */
  readonly body: string
  readonly position: number
  /** When it was decided, in milliseconds since 1970, for people. Retention is counted on the time that home was open. */
  readonly at: number
}

export interface DeadLetter extends Omit<Entry, 'suspect'> {
  readonly code: string
  readonly message: string
  readonly diedAt: number
  /** True when later commands of the same key wait for this one. */
  readonly blocks: boolean
}

/** Dead letters past a position, oldest first. */
export interface DeadLetterPage {
  readonly after: number
  readonly limit: number
  /** The page ends with the letter that brings it to so many stored bytes. An owner of an earlier release does not heed it. */
  readonly bytesMax?: number
}

/** What became of a dead letter that was to be tried again. */
export interface RedriveResult {
  readonly position: number
  readonly key: string
  /**
   * Undefined when the command waits again. Otherwise the same id was sent again after
   * it had been forgotten, and home has the newer command: it waits, or was
   * applied or rejected. An id applies once, so the dead letter was only dropped.
   */
  readonly known: KnownId['known'] | undefined
  /** As of `drop`. When the command waits again: false while another dead letter blocks its key. */
  readonly blocked: boolean
}

/** An event that a command emitted, to be published once its command has committed. */
export interface StoredEvent {
  readonly topic: string
  /** What orders it. */
  readonly key: string
  /** The same whenever it is published. */
  readonly id: string
  /** As JSON text. */
  readonly headers: string
  /** The message, as JSON text. */
  readonly body: string
  /** When it was emitted, in milliseconds since 1970. */
  readonly at: number
}

export interface QueuedEvent extends StoredEvent {
  /** Grows in the order of the commits. */
  readonly n: number
  /** Of an event that is set aside: why it can never go out. */
  readonly refusal?: Refusal | undefined
}

/** A message of a log that is no command. It is kept as an event that is set aside, so that a redrive publishes it again. */
export interface SetAsideEvent extends StoredEvent {
  readonly refusal: Refusal
}

/** A key whose commands are parked: they wait in home until the first of them may be tried again. */
export interface BlockedKey {
  readonly key: string
  /** Milliseconds since 1970 after which it is tried again; null waits for a redrive or a drop. */
  readonly retryAt: number | null
  /** Commands of the key that wait in home. */
  readonly parked: number
}

/** The first parked commands of some keys, each of which is named once. */
export interface ParkedPage {
  readonly keys: readonly string[]
  /** Of each key. Home looks at no more commands than this for a key, however many it has. */
  readonly keyLimit: number
  readonly limit: number
  readonly bytesMax: number
}

/** Everything about a batch that becomes true together with the changes on its databases. */
export interface BatchRecord {
  /** The highest position given out so far: a later owner starts above it. */
  readonly position: number
  readonly outcomes: readonly StoredOutcome[]
  /** Positions of commands that home kept, and that leave it: they have an outcome now. */
  readonly done: readonly number[]
  /** Commands that wait for their key from now on. Home may have some of them already; it keeps what is given here. */
  readonly parked: readonly Entry[]
  /**
   * Keys that are blocked from now on, or until another time. A key whose last
   * parked command is done is not blocked any more, unless its retryAt is null:
   * then a dead letter blocks it.
   */
  readonly blocked: readonly { readonly key: string; readonly retryAt: number | null }[]
  readonly dead: readonly DeadLetter[]
  /** Events of the commands that committed, in their order. */
  readonly events: readonly StoredEvent[]
  /** Keys of cached answers that the batch makes old: other nodes on the same home hear of them. */
  readonly stale: readonly string[]
  /** How far the log beside the path is read from now on, as a text of the owner. Without it that stays as it is. */
  readonly positions?: string | undefined
  /** Messages before those positions that are no commands. */
  readonly setAside?: readonly SetAsideEvent[] | undefined
}

export interface Committed {
  /** Grows with every commit that changed a database: the version of what it wrote. */
  readonly version: number
  /**
   * Null when every database shows the batch. Otherwise it resolves when they
   * do: outcomes wait for it, since a query must not show what is older than an
   * outcome. Never rejects, and never resolves when home fails or closes before.
   */
  readonly visible: Promise<void> | null
}

/** The databases of one batch, changed together. Its handles refuse calls after the end. */
export interface Batch {
  /** Those of the ids given to `begin` that have an outcome already. */
  readonly outcomes: ReadonlyMap<string, StoredOutcome>
  /** Those of the ids given to `begin` that home keeps as waiting commands. */
  readonly waiting: ReadonlyMap<string, KnownId>
  /** By the name of the handle. */
  database(name: string): Database
  /**
   * The first call on a database that failed since the last savepoint that was
   * rolled back; null when none did. Only this tells whether the storage or a
   * handler failed: a handler may throw any error, also the storage's own.
   */
  readonly failure: unknown
  /**
   * Whether a call is under way while its server gives nobody an answer within
   * `ms`, or behind a savepoint that has no answer. A home in files has no such calls.
   */
  stalled?(ms: number): Promise<boolean>
  /** As `Branch.waitForRows`, on all databases of the batch. A file has no locks on rows. */
  waitForRows?(ms: number): Promise<void>
  /**
   * Sends the statements that `calls` starts as one message. With `withCommit`, that message is the commit's: the caller must
   * not wait for the statements, nor make any further call but `commit` or `abort`. If one of them fails, so does `commit`.
   */
  together?<T>(calls: () => T, withCommit: boolean): T
  /** How often the calls on its databases have waited for a server so far. */
  readonly roundTrips?: number
  /** Everything after `savepoint` can be undone alone, on all databases of the batch. */
  savepoint(): Promise<void>
  rollbackToSavepoint(): Promise<void>
  releaseSavepoint(): Promise<void>
  /**
   * Resolves when the batch is decided. After an error nothing of it is true,
   * but for 'storage-failed', where only the next start knows. A call that failed
   * before, outside of a savepoint that was rolled back, makes the commit fail
   * with that error.
   */
  commit(record: BatchRecord): Promise<Committed>
  /** Never throws. */
  abort(): Promise<void>
}

export interface HomeCounts {
  /** Commands that home keeps, the parked ones included. */
  readonly waiting: number
  readonly waitingBytes: number
  readonly parked: number
  /** Outcomes that are remembered. That of a command that was redriven counts on until it expires. */
  readonly outcomes: number
  readonly dead: number
  readonly blockedKeys: number
  /** Events that wait to be published. */
  readonly events: number
  /** Events that are set aside. A node of an earlier release does not tell them. */
  readonly deadEvents?: number
  /** When the oldest waiting command was accepted; null when none waits. */
  readonly oldestAcceptedAt: number | null
}

/** How long a read waits for a home that is away, and the pause between two tries, as `insist` takes them. */
export const readRetryOptions = Object.freeze({ maxElapsedMs: 10_000, baseMs: 50, maxMs: 50 })

/** Of a home that is not open. */
export const noCounts: HomeCounts = Object.freeze({
  waiting: 0,
  waitingBytes: 0,
  parked: 0,
  outcomes: 0,
  dead: 0,
  blockedKeys: 0,
  events: 0,
  deadEvents: 0,
  oldestAcceptedAt: null,
})

/** The disk of a home in a file, in bytes. Free pages of the file count as left, not as used. */
export interface HomeSpace {
  /** What the file holds, the rows of the app included. */
  readonly homeBytes: number
  /** Of the whole disk. */
  readonly usedBytes: number
  readonly leftBytes: number
  /** The free pages. */
  readonly reusableBytes: number
}

/** A table of expired outcomes that cannot be emptied since so many milliseconds: somebody reads it. */
export interface BlockedCleanup {
  readonly database: string
  /** With its schema. */
  readonly table: string
  readonly ms: number
}

/** The health of one database server beside home (`servers/server-monitor.ts`). */
export interface ServerHealth {
  readonly name: string
  readonly healthProbe: Pick<HealthProbe, 'reason' | 'error'>
  /** Set after a failed write, because a read-only server passes a probe that only reads. The next successful write probe clears it. */
  mustWrite: boolean
  /** Tells whether a batch has just been written. The periodic probes begin when the owner sets this, and end when home closes. */
  hasRecentWrite: (() => boolean) | null
  /** Throws the reason why no batch could begin on the server now. Without `mayWrite`, it leaves no trace there. */
  probeOnce(mayWrite: boolean): Promise<void>
}

export interface Home {
  /** The next position. */
  readonly firstPosition: number
  /** Another node may own home next, with another version of the app. */
  readonly shared: boolean
  /** Batches that the start found decided and unfinished, and finished. */
  readonly redone: number
  /** True when the last owner did not close home: what waits first in home may be what ended it. */
  readonly interrupted: boolean
  /** The command that was being tried alone when the last owner ended; null when none was. */
  readonly lastAttempted: Entry | null

  /** Keeps commands on disk in the order given, but for those whose id is known. Suspects are parked at once, and their keys blocked (retryAt 0). */
  append(entries: readonly Entry[]): Promise<KnownId[]>
  /** Waiting commands past `after` that are not parked, in order of position; at least one if there is one. */
  read(options: { readonly after: number; readonly limit: number; readonly bytesMax: number }): Promise<Entry[]>
  /** The first parked commands of these keys, in order of position; at least one if there is one. */
  parked(page: ParkedPage): Promise<Entry[]>
  /** Makes suspects of commands that home keeps: parks them, and blocks their keys (retryAt 0). */
  suspect(positions: readonly number[]): Promise<void>
  /** Puts on record that a parked command is tried alone now: one attempt more. Resolves when that is on disk. */
  recordAttempt(position: number): Promise<void>
  /** Takes the last attempt back, and counts a kill instead: the process was killed from outside. */
  recordKill(position: number): Promise<void>

  /**
   * Begins a batch over these databases, and looks the ids up. An empty list of databases is a batch of outcomes alone.
   * With `mayDefer`, a home that knows all ids to be new may send BEGIN with the first statement.
   */
  begin(databases: readonly string[], ids: readonly string[], mayDefer?: boolean): Promise<Batch>

  /** An id that is new may be known as such in memory: an answer does not tell that home is there, or still this owner's. */
  outcomes(ids: readonly string[]): Promise<Map<string, StoredOutcome>>
  /** The commands that home keeps under these ids, found in one read. */
  waitingAmong(ids: readonly string[]): Promise<Map<string, KnownId>>
  /** Costs the same however much waits. */
  counts(): Promise<HomeCounts>
  /** As the last commit that had `positions` gave them; null when none had. */
  positions(): Promise<string | null>
  /** Reads every parked command: for the start. */
  blockedKeys(): Promise<BlockedKey[]>

  deadLetters(page: DeadLetterPage): Promise<DeadLetter[]>
  /** The stored size of each of these dead letters that is there, by position. It reads no input. */
  deadLetterBytes(positions: readonly number[]): Promise<Map<number, number>>
  deadLetter(position: number): Promise<DeadLetter | null>
  /**
   * Parks dead letters under their own positions with no attempts, and forgets their outcomes, in one commit. Their keys
   * go on (retryAt 0), unless another dead letter blocks them. Drops a letter instead when its id has been used since (`known`).
   * `wanted` is asked about each letter that is there, in order of position, while nothing else writes to home.
   * The answer has the letters that it has chosen, in that order.
   */
  redrive(positions: readonly number[], wanted?: (deadLetter: DeadLetter) => boolean): Promise<RedriveResult[]>
  /** Gives a dead letter up: its outcome stays 'failed', and its key goes on (retryAt 0) if it was blocked by it. Null when there is none. */
  drop(position: number): Promise<{ readonly key: string; readonly blocked: boolean } | null>

  /** The first events, in order, also those that are set aside; those after a number, which no later one has again while home is open. */
  events(limit: number, after?: number): Promise<QueuedEvent[]>
  /**
   * A number up to which all events past `after` wait for one of these topics, and which no later event has:
   * `after + spanMax` at most. It costs far less than to read them.
   */
  skipEvents(topics: readonly string[], after: number, spanMax: number): Promise<number>
  /** Drops the waiting events with these numbers: their queue has them. */
  deleteEvents(numbers: readonly number[]): Promise<void>
  /**
   * Sets those of the events aside that are given with a refusal, and lets the others wait again, each under its number.
   * Leaves out those that are so already, or gone, and returns how many it has changed.
   */
  markEvents(events: readonly QueuedEvent[]): Promise<number>
  /** The events that are set aside, in order. Their position is their number. */
  deadEvents(options: { readonly after: number; readonly limit: number }): Promise<DeadItem[]>
  /** Gives up an event that is set aside. False when there is none. */
  dropEvent(n: number): Promise<boolean>

  /** Batches that are decided, and that their databases on servers have not all confirmed, since so many milliseconds. From memory. */
  inDoubt?(): readonly { readonly databases: readonly string[]; readonly ms: number }[]

  /** Of a home in a file; null when it cannot be told now. */
  space?(): HomeSpace | null

  /** Commits a small write of its own, to see whether home takes writes again after a failure that passes. */
  probe(): Promise<void>
  /** Whether the server of a home that is on one answers now. Asks once, holds up no batch, and never rejects. */
  isResponsive?(): Promise<boolean>
  /** As `isResponsive`, and false too when the server has no session for this owner, takes no writes, or names another one. */
  isOwned?(): Promise<boolean>
  /** Of a home that has `isOwned`: grows with each commit of this owner. */
  readonly batch?: number
  /** The databases on servers beside home. */
  readonly servers?: readonly ServerHealth[]
  /** As `checkCapacity` of a participant, for each database on a server that can tell, home included. */
  checkCapacity?(): Promise<void>
  /**
   * Drops some of the outcomes past their retention, the oldest first, and
   * returns how many. Called now and then, and again until it returns 0. The
   * outcome of a dead letter stays as long as the letter: its command may still
   * be applied. Also notices when what home is on was deleted or replaced
   * ('storage-failed'), and throws what home has failed with before.
   */
  prune(): Promise<number>
  /** What keeps `prune` from giving disk space back. From memory. */
  blockedCleanup?(): BlockedCleanup | null
  /**
   * Brings everything to the files, so that the next start has nothing to redo. A batch
   * that is open, or begins, is given up; other writes that were asked for come first.
   * `successor`: the node that is to own home next, where nodes share it.
   */
  close(successor?: string): Promise<void>
}

/** A batch whose commit can carry the decision of a transaction over databases on servers. */
export interface DecidingBatch extends Batch {
  commit(record: BatchRecord, decisions?: BatchDecisions): Promise<Committed>
}

/** The rows that a commit adds to the decisions of home, given the number of its batch. */
export type BatchDecisions = (batch: number) => readonly Decision[]

/** A home whose commits can carry the decision of a transaction over databases on servers. */
export interface DecidingHome extends Home {
  begin(databases: readonly string[], ids: readonly string[]): Promise<DecidingBatch>
  /** Of what is kept here: made with it, and never again. */
  readonly identity: string
  /** Of this owner; higher than that of every owner before it. */
  readonly epoch: number
  readonly decisions: DecisionLog
}

/** Opens home and the databases of an app. */
export interface HomeOptions {
  readonly app: string
  readonly dataDir: string
  readonly databases: readonly DatabaseHandle[]
  /** The name of the database that is home; null when none is: then home is a file of its own in the data directory. */
  readonly home: string | null
  /** For databases on servers: the longest wait for them at the start. */
  readonly databaseWaitMs: number
  /** A process of a node that ran is started anew: it waits for a server whose certificate fails, too. */
  readonly isRestart?: boolean
  /** The app is to stop: a database that is away is waited for no longer. */
  readonly stopping?: AbortSignal | undefined
  /** For databases on servers. */
  readonly statementTimeoutMs: number
  readonly outcomeRetentionMs: number
  /**
   * The queue on a server that commands come from; null for none. Home
   * remembers it, and refuses another one ('queue-differs'), since accepted
   * commands may wait in the first, unless `name` is null and `leave` says that
   * they may stay there. Null asks nothing, and changes nothing.
   */
  readonly queue: { readonly name: string | null; readonly leave: boolean } | null
}

export type OpenHome = (options: HomeOptions) => Promise<Home>

/** Reads committed data of the databases of an app, beside the owner and in any process. Nothing here can write. */
export interface Readers {
  /** By the name of the handle. */
  database(name: string): ReadDatabase
  /** Home has fallen silent so often. When that is news, later reads get new connections. */
  observeTimeouts(timeoutCount: number): void
  close(): Promise<void>
}

export type OpenReaders = (options: Pick<HomeOptions, 'dataDir' | 'databases' | 'statementTimeoutMs'>) => Promise<Readers>

/** What home is called beside these databases: 'home', unless one of them has that name. No database has a dot in its name. */
export const defaultHomeName = (databases: readonly string[]): string => (databases.includes('home') ? 'home.file' : 'home')
