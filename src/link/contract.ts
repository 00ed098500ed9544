/**
 * Defines the link: the calls that edges make to the owner, and the replies that they receive.
 *
 * The link has two implementations. The owner (`src/owner`) implements it directly. `client.ts` implements it over a
 * socket to an owner in another process, where `server.ts` handles the calls. An edge does not know which
 * implementation it uses.
 *
 * Both implementations guarantee the following:
 * - Commands reach the owner in the order in which `take` was called.
 * - A command has its id and its caller's identity before it is first sent. So it can be resent to the next owner,
 *   because each id is applied only once.
 * - Every caller is notified exactly once: of the outcome, that the command is persisted, or of an error. If an owner
 *   may have applied the command but did not reply, the error is 'outcome-unknown'. In that case, the error never
 *   claims that nothing was written.
 */
import type { CacheStats } from '../components/cache/stats-contract.ts'
import type { Limits } from '../app/options.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import type { BlockedKey, DeadLetter, HomeCounts, KnownId, DeadLetterPage, OutcomeStatus } from '../home/contract.ts'
import type { Layout, PartitionStatus } from '../home/partition-contract.ts'
import type { DeadItem } from '../components/queue/outbox/feed-contract.ts'
import type { AttentionRequest, AttentionResult, ComponentGroup } from '../std/attention-contract.ts'
import type { Finding } from './doctor-report-contract.ts'
import type { Agenda, AgendaFilter, FollowUpList, FollowUpRef, FollowUpSearch, FollowUpView, ScheduleView } from './follow-up-contract.ts'
import type { HealthMetrics } from './health-contract.ts'
import type { FollowUpPage, NamedFollowUp, PartitionView, Routes } from './partition-contract.ts'
import type { FoundSteps, StepSearch } from './flow-contract.ts'
import type { Activity, CommandFilter, CommandPage, CommandStory, RejectionFilter, RejectionList } from './history-contract.ts'
import type { WatchFields, WatchReply } from './watch-contract.ts'
import type { IdentityRule, Sender } from '../app/identify-caller.ts'

/** How long edges and nodes wait for a new owner before they give up on the calls that they have sent. */
export const unavailableMsMax = 30_000

/** A command as it is sent to the owner. Its data is unparsed text, because the edge does not know the app's schemas. */
export interface CommandMessage extends Sender {
  readonly command: string
  /** The command id that the caller chose. Over HTTP, this is the Idempotency-Key. */
  readonly id: string
  /**
   * The input as JSON text, in the format of `jsonText`. Its syntax, depth and forbidden keys have been checked, but it
   * has not been validated against the schema.
   */
  readonly input: string
  readonly traceparent?: string | undefined
  /** If true, the command waits for capacity instead of being refused. Set for the lines of a bulk request. */
  readonly patient: boolean
  /**
   * If true, the command waits in the waiting room while the next batch is full, within that room's limit. Set for a
   * single request whose client waits for the outcome.
   */
  readonly prompt: boolean
  /**
   * True if the command was already sent to a previous owner, which may have applied it. The owner must then look up
   * the id before it refuses the command for any reason. Only the code that resends commands sets this flag.
   */
  readonly again: boolean
  /** True if the command was in the running batch when the previous owner crashed or hung. See `owner/failures/suspect-groups.ts`. */
  readonly suspect: boolean
}

/** The stored outcome of a command. `body` is the outcome document, exactly as it is stored. */
export interface Settled {
  readonly status: OutcomeStatus
  readonly body: string
}

/**
 * The callbacks of a caller that waits for a command. Exactly one of the three methods is called, once, possibly before
 * `take` returns. The methods must not throw.
 */
export interface Caller {
  /** For a remote caller: the id of the edge, and its call number. Both stay the same when the command is resent. */
  readonly sent?: readonly [client: number, number: number] | undefined
  /**
   * True if the caller is another node. That node resends the command when it finds a new owner, possibly before this
   * owner learns that it has been replaced.
   */
  readonly isNode?: boolean | undefined
  /** Called when the outcome is on disk and the command's changes are visible in every database. */
  settled(outcome: Settled): void
  /**
   * Called when the command is persisted in home, and only if the caller has called `Taken.keep`. Only then may the
   * client get a 202 response. To get the outcome later, look it up by id.
   */
  kept(): void
  /** Called if the command was refused. Nothing was stored for the command, unless the error says otherwise. */
  refused(error: HeadraceError): void
}

export interface Taken {
  /** Stops waiting for the outcome. `kept` is called once the command is persisted, or `settled` if the outcome comes first. */
  keep(): void
  /**
   * Reports that nobody waits for a reply any more. A command in the waiting room is then refused. For any other command,
   * this call means `keep`, which also stands in if the method is missing (`leave` below).
   */
  leave?(): void
  /** Present if a field of the input has selected the command's partition. See `CommandAddress.routingValue`. */
  readonly routingValue?: string | undefined
}

export function leave(handle: Taken): void {
  if (handle.leave === undefined) handle.keep()
  else handle.leave()
}

export type OutcomeState = ({ readonly state: 'done' } & Settled) | { readonly state: 'pending' } | { readonly state: 'unknown' }

export interface CommandAddress {
  readonly command: string
  readonly tenant: string
  readonly id: string
  /** The value of the field that selected the command's partition. Without it, every partition is asked for the command. */
  readonly routingValue?: string | undefined
}

export interface QueryMessage extends Sender {
  readonly query: string
  /** The input as JSON text. */
  readonly input: string
  /** `SharedHome.timeoutCount` of the node. Its reader uses new database connections when the number changes. */
  readonly silences?: number | undefined
  /** The partition whose database the reader uses, if each partition has its own. */
  readonly partition?: number | undefined
  /** The key under which the result will be cached or watched. See `owner/queries/argument-source.ts`. */
  readonly cacheKey?: string | undefined
  /** If true, the loader puts a line with the reads of a live query before the result. See `owner/live/read-recorder.ts`. */
  readonly withReads?: true | undefined
  /** The name of the cached query that has called this one, directly or not. See `owner/queries/cached-loads.ts`. */
  readonly cachedCaller?: string | undefined
  /** True if the app's own code is calling, and not a client. See `app/query-access.ts`. */
  readonly isFromApp?: true | undefined
}

export interface WatchMessage extends QueryMessage, WatchFields {}

export type WatchRequest = (message: WatchMessage, signal?: AbortSignal) => Promise<WatchReply>

/** The most connections that a node opens to a database, or to each of its shards. */
export interface DatabaseConnections {
  readonly database: string
  readonly max: number
  readonly shards?: number
}

/** The facts about an app that an edge needs, because the edge does not load the app itself. */
export interface AppDescription {
  readonly name: string
  readonly commands: readonly string[]
  readonly queries: readonly string[]
  /** Null if the app has no `identify`. */
  readonly identity: IdentityRule | null
  readonly limits: Limits
  readonly dataDir: string
  /** At startup, `waiting` stored commands were still waiting, and a crash had left `redone` batches half-applied. */
  readonly recovered: { readonly waiting: number; readonly redone: number }
  /** Says which command rate this machine can sustain. Absent if the machine has enough disk space and memory. */
  readonly room?: string
  /** Omits files, and the databases for which the user has supplied a pool. */
  readonly connections?: readonly DatabaseConnections[]
  /** Present if the app has schedules. Their next times are those at which the description was made. */
  readonly schedules?: readonly ScheduleView[]
  /** Present if the app has partitions. The layout may change later, which the operation `routes` reports. */
  readonly layout?: Layout
}

export interface OwnerStatus {
  readonly state: 'starting' | 'ready' | 'stopping' | 'stopped' | 'failed'
  /**
   * A message that explains why a write would fail, or null if writes would succeed. It can be set even in the state
   * 'ready', for example if the disk is full.
   */
  readonly reason: string | null
  /** The number of commands that callers are waiting for. */
  readonly inFlight: number
  /** How long a new command is expected to wait, in milliseconds. Estimated from the last few seconds. */
  readonly expectedWaitMs: number
  readonly counts: HomeCounts
  readonly cache: Readonly<CacheStats> | null
}

export type Readiness = Pick<OwnerStatus, 'state' | 'reason'>

/** The URLs of a node, with the same meaning as in `NodeStatus`. The host 0.0.0.0 means every address of the node's machine. */
export type NodeAddress = readonly [url: string, operationsUrl?: string | null, ownServer?: true]

export interface NodeStatus {
  readonly name: string
  /**
   * The URL at which clients reach the node, including the route prefix. Null while the node is not listening for
   * clients, or has not yet proved that it uses this home database.
   */
  readonly url: string | null
  /** The separate port for /readyz and /admin. Null if the node runs inside the user's own server and has no such port. */
  readonly operationsUrl?: string | null
  /** Set together with `operationsUrl` if Headrace created the HTTP server, instead of running inside the user's server. */
  readonly ownServer?: true
  /** A 'draining' node should get no new requests, but still handles any that arrive. A 'gone' node has stopped sending heartbeats. */
  readonly state: 'ready' | 'draining' | 'gone'
  readonly owner: boolean
  /** Null for a standby. */
  readonly epoch: number | null
  /**
   * The batches by which the query cache is behind, or 0 if it is empty. The node catches up before it returns a cached
   * result.
   */
  readonly lag: number
  /** The version of Headrace that the node runs. */
  readonly version: string
  readonly silentMs: number
  /** The partitions that this node owns. Present if the app has partitions. */
  readonly partitions?: readonly number[]
}

/** A dead letter as it was when it was listed. One that fails again has the same `position`, but a new `diedAt`. */
export type ListedDeadLetter = Pick<DeadLetter, 'position' | 'diedAt'> & {
  /**
   * True if the redrive includes a dead letter that blocks this one's key. The limits on waiting and parked commands
   * then do not apply.
   */
  readonly frees?: boolean
}

export interface RedrivePage {
  /**
   * The result for each dead letter that this call processed, in request order. The list is shorter than the request if
   * the remaining dead letters did not fit into this call.
   * - 'dropped': the letter's id has been reused, so the letter was dropped.
   * - 'gone': the letter had already been redriven or dropped.
   * - 'later': there is no capacity for the letter yet, and later letters of the same key must not be redriven before
   *   it.
   */
  readonly ends: readonly ('queued' | 'dropped' | 'gone' | 'later')[]
  /** Why there was no capacity for a dead letter, or null if there was capacity for all of them. */
  readonly reason: string | null
  /** How long this call waited for the previous page of redriven dead letters to be applied. */
  readonly waitedMs: number
}

/**
 * The operations that operators can call. Arguments and results are plain data, so that they can be sent over a socket
 * as JSON. Each operation has an entry in `operationTable`.
 */
export interface Operations {
  status(): Promise<OwnerStatus>
  readiness(): Promise<Readiness>
  /** Returns the metrics of the node's other processes as a JSON array, in the format of prom-client's `registry.getMetricsAsJSON()`. */
  metrics(): Promise<string>
  vitals(): Promise<HealthMetrics>
  /** Returns the app's OpenAPI document for routes under the given prefix, as JSON text. */
  openapi(prefix: string): Promise<string>
  deadLetters(page: DeadLetterPage): Promise<DeadLetter[]>
  deadLetter(position: number): Promise<DeadLetter>
  /**
   * Queues a dead letter again, ahead of the other commands of its key, and resolves with undefined. If the id has been
   * reused in the meantime, drops the letter instead, and resolves with the state of the newer command. Throws
   * 'dead-letter-unknown'.
   */
  redrive(position: number): Promise<KnownId['known'] | undefined>
  /**
   * Redrives as many of the given dead letters as capacity allows, in one commit. The letters must be sorted by
   * position. Repeating the call does not redrive any letter twice.
   */
  redriveMany(deadLetters: readonly ListedDeadLetter[]): Promise<RedrivePage>
  /**
   * Discards a dead letter. This unblocks its key, unless another dead letter blocks the key. Throws
   * 'dead-letter-unknown', also if `diedAt` is given and the letter has failed again since then.
   */
  drop(position: number, diedAt?: number): Promise<void>
  blockedKeys(): Promise<BlockedKey[]>
  /**
   * Counts the contents of home. `heldKeys` is the number of keys that a dead letter blocks. Unlike `status`, this also
   * works on a standby node, and fails if home does not respond.
   */
  homeCounts(): Promise<HomeCounts & { readonly heldKeys: number }>
  deadEvents(options: { readonly after: number; readonly limit: number }): Promise<DeadItem[]>
  /** Queues a dead event to be published again. Throws 'dead-letter-unknown'. */
  redriveEvent(position: number): Promise<void>
  /** Discards a dead event. Throws 'dead-letter-unknown'. */
  dropEvent(position: number): Promise<void>
  /** Lists stored follow-ups, and the app's schedules. Throws 'option-invalid'. */
  followUps(filter: FollowUpSearch): Promise<FollowUpList>
  /** Returns a stored follow-up. Throws 'follow-up-unknown'. */
  followUp(ref: FollowUpRef): Promise<FollowUpView>
  /** Removes a follow-up, so that it is not applied, and returns it. Throws 'follow-up-unknown' or 'follow-up-started'. */
  cancelFollowUp(ref: FollowUpRef): Promise<FollowUpView>
  /**
   * Makes the next call of a failing `perform` due now, and returns the follow-up as it was. Throws 'follow-up-unknown',
   * 'follow-up-not-failing' or 'follow-up-running'.
   */
  retryFollowUp(ref: FollowUpRef): Promise<FollowUpView>
  /** Ends the attempts of a failing `perform`, as if they were used up. Returns and throws like `retryFollowUp`. */
  giveUpFollowUp(ref: FollowUpRef): Promise<FollowUpView>
  /** Lets `perform` be called although home is a restored or moved copy. */
  allowPerform(): Promise<void>
  /** Lists what is due, in order of time. Throws 'option-invalid'. */
  agenda(filter: AgendaFilter): Promise<Agenda>
  /** Lists the latest commands that match the filter. Throws 'parameter-invalid'. */
  latestCommands(filter: CommandFilter): Promise<CommandPage>
  /** Returns what is known about one command. Throws 'outcome-missing'. */
  commandStory(ref: string): Promise<CommandStory>
  /** Returns the steps that may belong to a flow. An agent builds the flow of a story from the steps of all partitions. */
  flowSteps(search: StepSearch): Promise<FoundSteps>
  /** Lists the follow-ups that were rejected since the owner started. Throws 'parameter-invalid'. */
  rejectedFollowUps(filter: RejectionFilter): Promise<RejectionList>
  /** Returns the owner's recent activity, with the samples that ended after the given time. */
  activity(after: number): Promise<Activity>
  /**
   * Lists what waits for an operator in the components that are open in the app's process on this node, and in the
   * owner's process. `visited` names the processes whose components the caller has already read.
   */
  componentAttention(limit: number, visited?: readonly string[]): Promise<ComponentGroup[]>
  /** Applies an action to items that `componentAttention` has listed. */
  actOnComponents(request: AttentionRequest): Promise<AttentionResult[]>
  /** Returns the results of the owner's health checks, both failed and passed. Responds within seconds, even if home is unresponsive. */
  troubles(): Promise<Finding[]>
  /** Checks whether this node can open a new connection to each database server. Responds within seconds. */
  databases(): Promise<Finding[]>
  nodes(): Promise<readonly NodeStatus[]>
  /** Lists the app's partitions, in order. Throws 'route-unknown' if the app has none. */
  partitions(): Promise<readonly PartitionView[]>
  /** Starts or stops draining a node. Throws 'node-unknown', or 'node-alone' if no other node could take over. */
  drain(node: string, draining: boolean): Promise<void>
  /** Records the address on which this node listens. */
  reached(...address: NodeAddress): Promise<void>
  /**
   * For an edge of an app with partitions: returns the routes as soon as they differ from `version`, or null after a
   * short wait. `hasUnreadCalls` is true if the edge has sent commands that their owner may not have received.
   */
  routes(version: string, hasUnreadCalls: boolean): Promise<Routes | null>
  /** For the node that runs a partition's process: returns its status. If `shouldOwn` is true, the process requests ownership. If `isLeaving` is true, it starts no more calls of `perform`. `address` is where the node serves HTTP. */
  partitionStatus(shouldOwn: boolean, isLeaving?: boolean, address?: NodeAddress | null): Promise<PartitionStatus>
  /** Stores follow-ups from another partition. Resolves when they are committed. Repeating the call stores nothing twice. */
  deliver(page: FollowUpPage): Promise<void>
  /** Returns the follow-ups that wait under this name, in the partitions that respond. */
  findNamed(name: string): Promise<NamedFollowUp[]>
}

export interface Link {
  /** Resolves once an owner has provided the description. Rejects if the app cannot start. */
  describe(): Promise<AppDescription>
  /** Throws 'not-ready' until the app's description is known, so that no request can skip a required identification. */
  readonly identity: IdentityRule | null
  /**
   * Calls the app's `identify` to determine the caller. `request` is the request object of the user's own server, and
   * is passed on only if the app runs in this process. Throws 'caller-unknown', 'caller-refused', 'identify-failed' or
   * 'overloaded'.
   */
  identify(headers: Readonly<Record<string, string>>, request?: unknown): Promise<Sender>
  /** Submits a command. Commands are accepted in the order of the calls. Never throws, but reports errors through `caller.refused`. */
  take(message: CommandMessage, caller: Caller): Taken
  /** Returns the current state of a command id. Throws 'command-unknown'. */
  outcome(address: CommandAddress): Promise<OutcomeState>
  /** Waits until the command has an outcome. Throws 'wait-aborted', or 'outcome-missing' if the id is unknown. */
  awaitOutcome(address: CommandAddress, signal: AbortSignal): Promise<Settled>
  /** Runs a query and returns its result as JSON text. */
  ask(message: QueryMessage, signal?: AbortSignal): Promise<string>
  /**
   * Checks a watcher's access, or polls for the result of a live query. A result includes every commit that was
   * acknowledged before the call. Throws the errors of `ask`, 'query-not-watchable', 'watch-outdated' or 'streams-full'.
   */
  readonly watch: WatchRequest
  readonly operations: Operations
}

/** How an operation or request is forwarded. */
interface RoutingRule {
  /** Which node handles the operation: the node that received it, or the owner of home, which may be another node. */
  readonly by?: 'node' | 'owner'
  /** True if the result is a string that is sent unchanged instead of being encoded as JSON. */
  readonly text?: true
  /** True if the operation is not idempotent. If the owner exits before replying, the operation is not resent to the next owner. */
  readonly once?: true
  /** True if the request takes an `AbortSignal`, which aborts when the caller stops waiting for the result. */
  readonly abortable?: true
}

export type OperationName = keyof Operations

const operationTable = {
  status: { by: 'node' },
  readiness: { by: 'node' },
  metrics: { by: 'node', text: true },
  openapi: { by: 'node', text: true },
  vitals: { by: 'node' },
  deadLetters: { by: 'owner' },
  deadLetter: { by: 'owner' },
  redrive: { by: 'owner', once: true },
  redriveMany: { by: 'owner' },
  drop: { by: 'owner', once: true },
  blockedKeys: { by: 'owner' },
  homeCounts: { by: 'owner' },
  deadEvents: { by: 'owner' },
  redriveEvent: { by: 'owner', once: true },
  dropEvent: { by: 'owner', once: true },
  followUps: { by: 'owner' },
  followUp: { by: 'owner' },
  cancelFollowUp: { by: 'owner', once: true },
  retryFollowUp: { by: 'owner', once: true },
  giveUpFollowUp: { by: 'owner', once: true },
  allowPerform: { by: 'owner' },
  agenda: { by: 'owner' },
  latestCommands: { by: 'owner' },
  commandStory: { by: 'owner' },
  flowSteps: { by: 'owner' },
  rejectedFollowUps: { by: 'owner' },
  activity: { by: 'owner' },
  componentAttention: { by: 'node' },
  actOnComponents: { by: 'node', once: true },
  troubles: { by: 'owner' },
  databases: { by: 'node' },
  nodes: { by: 'node' },
  partitions: { by: 'node' },
  drain: { by: 'node' },
  reached: { by: 'node' },
  routes: { by: 'node' },
  partitionStatus: { by: 'node' },
  deliver: { by: 'owner' },
  findNamed: { by: 'owner' },
} as const satisfies Record<OperationName, Pick<RoutingRule, 'text' | 'once'> & Required<Pick<RoutingRule, 'by'>>>

export type OwnerOperationName = {
  [Name in OperationName]: (typeof operationTable)[Name]['by'] extends 'owner' ? Name : never
}[OperationName]

/** The requests, other than commands, that callers can send. Each has one argument of plain data. */
export type RequestName = Exclude<keyof Link, 'describe' | 'identity' | 'take' | 'operations'>

const requestTable: Record<RequestName, RoutingRule> = {
  identify: {},
  outcome: {},
  awaitOutcome: { abortable: true },
  ask: { abortable: true, text: true },
  watch: { abortable: true },
}

export const operationNames = Object.keys(operationTable) as readonly OperationName[]
export const ownerOperationNames = operationNames.filter((name): name is OwnerOperationName => operationTable[name].by === 'owner')
export const requestNames = Object.keys(requestTable) as readonly RequestName[]
export const routingRules: Readonly<Record<OperationName | RequestName, RoutingRule>> = { ...operationTable, ...requestTable }

export const isOperation = (name: string): name is OperationName => Object.hasOwn(operationTable, name)
export const isRequest = (name: string): name is RequestName => Object.hasOwn(requestTable, name)

/** Loads query results that are not cached. It runs in the reader, so that it does not block the owner's thread. */
export interface QueryLoader {
  /** Runs the query and returns its result as JSON text. Throws 'query-timeout' or 'query-failed'. */
  load(message: QueryMessage, timeoutMs: number): Promise<string>
  /** Returns the doctor's findings about the indexes that queries lack. Never rejects. */
  indexFindings?(): Promise<Finding[]>
}

/** How the previous owner process of this node terminated. */
export interface PreviousOwner {
  /** The positions of the persisted commands in its batch. Null if they are unknown because the whole node died. */
  readonly suspects: readonly number[] | null
  /**
   * True if the previous owner process was killed externally, or died while validating an input. If false, its batch
   * may have caused its death: the process exited, aborted, hung or ran out of memory.
   */
  readonly killed: boolean
}

/**
 * Receives the owner's progress reports about its batches. The supervisor of the owner process uses them to distinguish
 * a hang from a slow disk, and to identify the suspects after a crash. Each method must have written its report out of
 * the process before it returns, because the next handler may block the thread forever.
 */
export interface BatchObserver {
  /**
   * The batch has the commands of `callers`, and the persisted commands at `positions`. The next heartbeat must follow
   * within `ms`.
   */
  batchStarted(callers: readonly Caller[], positions: readonly number[], ms: number): void
  /** Reports that a long batch is still making progress. The next heartbeat must follow within `ms`. */
  heartbeat(ms: number): void
  /** Called when a commit starts, or a transaction begins on SQLite files. No deadline applies, because the disk may be slow. */
  commitStarted(): void
  /** Called between batches when commands start to be persisted in a SQLite home. `batchEnded` follows. */
  persistStarted?(): void
  batchEnded(): void
}
