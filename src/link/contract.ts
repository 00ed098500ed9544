/**
 * The link: what edges ask of the owner, and what they hear from it.
 *
 * The owner is one (`src/owner`), and so is `client.ts`, which asks an owner in
 * another process over a socket, where `server.ts` answers. An edge never knows
 * which it has: a call, or a socket.
 *
 * What both promise:
 * - Commands reach the owner in the order in which `take` was called.
 * - A command has its id and caller before it is first sent, so it may be sent
 *   again to the next owner: an id applies once.
 * - Every caller hears once: the outcome, that the command is kept, or an error.
 *   When an owner may have applied the command, and no answer comes, the error is
 *   'outcome-unknown', never that nothing was written.
 */
import type { Limits } from '../app/options.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import type { BlockedKey, DeadLetter, HomeCounts, KnownId, DeadLetterPage, OutcomeStatus } from '../home/contract.ts'
import type { DeadItem } from '../queue/outbox/feed-contract.ts'
import type { Finding } from './finding-contract.ts'
import type { HealthMetrics } from './health-contract.ts'

/** Longest time without an owner for which edges and nodes keep what they sent to the last one, in milliseconds. */
export const unavailableMsMax = 30_000

/** Who sends a command or asks a query, as `identify` of the app told. No client can set it. */
export interface Sender {
  /** Whose ids and outcomes these are. */
  readonly tenant: string
  /** What handlers get, as JSON text; empty for nothing. */
  readonly caller: string
}

/** What an edge has to know to ask who is calling. */
export interface IdentityRule {
  /** Header fields that are sent on, in lower case. */
  readonly headers: readonly string[]
  /** How long the answer may be kept for the same headers, in milliseconds. */
  readonly keepMs: number
}

/** A command on its way. Everything is text: the edge knows nothing of the app. */
export interface CommandMessage extends Sender {
  readonly command: string
  /** The caller's id: the Idempotency-Key. */
  readonly id: string
  /** The input as JSON text, as `jsonText` writes it. Form, depth and forbidden keys are checked; the schema is not. */
  readonly input: string
  /** The trace that it belongs to, if any (`parseTraceparent`). */
  readonly traceparent?: string | undefined
  /** Waits for room instead of being refused while the node is full: a line of a bulk request. */
  readonly patient: boolean
  /** Is refused at once while more comes than can be written, instead of waiting long: a single request whose client waits for the outcome. */
  readonly prompt: boolean
  /** It was sent to an owner that is gone, and may have been applied: it is looked up by its id before anything may refuse it. Only carriers set it. */
  readonly again: boolean
  /** It was also in the batch that was under way when that owner died or hung: it runs alone. */
  readonly suspect: boolean
}

/** The outcome of a command as it is stored: `body` is the document, byte for byte. */
export interface Settled {
  readonly status: OutcomeStatus
  readonly body: string
}

/** Who waits for a command. One of the three is called, once, perhaps before `take` returns. None of them may throw. */
export interface Caller {
  /** For a caller behind a socket: the edge that has it, and the number that it has there. Both stay the same when the command is sent again. */
  readonly sent?: readonly [client: number, number: number] | undefined
  /** Another node. When it finds a new owner, it sends the command there as well, which this one may not have heard of yet. */
  readonly isNode?: boolean | undefined
  /** The outcome is on disk, and every database shows it. */
  settled(outcome: Settled): void
  /** The command is in home, and would survive a crash: only now may a caller be told 202. Comes only after `Taken.keep`; who wants the outcome as well asks for it by id. */
  kept(): void
  /** The command was refused, and nothing of it is kept, unless the error says otherwise. */
  refused(error: HeadraceError): void
}

export interface Taken {
  /** The caller waits no more for the outcome: `kept` is enough. (If the outcome comes first, `settled` is called.) */
  keep(): void
}

/** What is known of an id. */
export type OutcomeState = ({ readonly state: 'done' } & Settled) | { readonly state: 'pending' } | { readonly state: 'unknown' }

export interface CommandAddress {
  readonly command: string
  readonly tenant: string
  readonly id: string
}

export interface QueryMessage extends Sender {
  readonly query: string
  /** The input as JSON text. */
  readonly input: string
  /** From a node to its reader: as `silences` of a shared home. */
  readonly silences?: number | undefined
}

/** What an edge has to know of an app that it does not load. */
export interface AppDescription {
  readonly name: string
  readonly commands: readonly string[]
  readonly queries: readonly string[]
  /** Null when the app does not ask who is calling. */
  readonly identity: IdentityRule | null
  /** Every limit of the app, by name. */
  readonly limits: Limits
  /** The data directory. */
  readonly dataDir: string
  /** What the start found of an earlier life: commands that wait, and batches that a crash had left half-way. */
  readonly recovered: { readonly waiting: number; readonly redone: number }
  /** What rate this machine carries, in words; absent when its disk and memory are large enough. */
  readonly room?: string
}

export interface OwnerStatus {
  readonly state: 'starting' | 'ready' | 'stopping' | 'stopped' | 'failed'
  /** Why a write would not go through, in words; null when it would. A node in the state 'ready' may have one, such as a full disk. */
  readonly reason: string | null
  /** Commands that callers wait for. */
  readonly inFlight: number
  /** The wait that a new command would meet, as far as the last seconds tell, in milliseconds. */
  readonly expectedWaitMs: number
  readonly counts: HomeCounts
  /** What the cache of the queries counts of itself. */
  readonly cache: Readonly<Record<string, unknown>> | null
}

/** The part of the status that is known without asking a database. */
export type Readiness = Pick<OwnerStatus, 'state' | 'reason'>

/** The urls of a node, as in its status. The host 0.0.0.0 stands for every address of its machine. */
export type NodeAddress = readonly [url: string, operationsUrl?: string | null, ownServer?: true]

/** A node, as operators and balancers are told of it. */
export interface NodeStatus {
  readonly name: string
  /** Where clients reach it, with the prefix of its routes; null while it listens for none, or has not shown that it uses this database. */
  readonly url: string | null
  /** Its port for /readyz and /admin, where that is another one. Null inside the server of a user that has none. */
  readonly operationsUrl?: string | null
  /** Beside `operationsUrl`: the server is that of Headrace, and not that of a user. */
  readonly ownServer?: true
  /** 'draining': it wants no new requests, and answers those that come. 'gone': it gives no sign of life. */
  readonly state: 'ready' | 'draining' | 'gone'
  /** Whether it applies the commands. */
  readonly owner: boolean
  /** Grows with every owner; null for a node that stands by. */
  readonly epoch: number | null
  /** How many batches its cached answers are behind; 0 when it has none. It catches up before it answers from there. */
  readonly lag: number
  /** Of Headrace. */
  readonly version: string
  /** Since its last sign of life, in milliseconds. */
  readonly silentMs: number
}

/** A dead letter as it was listed. One that is redriven and fails again keeps its position, and has another `diedAt`. */
export type ListedDeadLetter = Pick<DeadLetter, 'position' | 'diedAt'> & {
  /** The letter that blocks its key will be redriven too: this one is taken whatever the limits say. */
  readonly frees?: boolean
}

export interface RedrivePage {
  /**
   * What became of the first letters; the rest did not fit into this step. 'dropped': its id was used again since.
   * 'gone': it was redriven or dropped before. 'later': it has no room now, and no later letter of its key may pass it.
   */
  readonly ends: readonly ('queued' | 'dropped' | 'gone' | 'later')[]
  /** Why a letter has no room, in words; null when all had. */
  readonly reason: string | null
  /** How long the commands of the step before were waited for, in milliseconds. */
  readonly waitedMs: number
}

/**
 * What operators ask. Arguments and answers are plain data, so that they cross a socket as JSON. Each has a row in `operationTable`.
 * A link that was written for a release lacks the optional ones; every link of Headrace has them.
 */
export interface Operations {
  status(): Promise<OwnerStatus>
  readiness?(): Promise<Readiness>
  /** What the other processes of the node count: a JSON list of metrics, as `registry.getMetricsAsJSON()` of prom-client gives them. */
  metrics(): Promise<string>
  vitals?(): Promise<HealthMetrics>
  /** The OpenAPI document of the app for routes under this prefix, as JSON text. */
  openapi(prefix: string): Promise<string>
  deadLetters(page: DeadLetterPage): Promise<DeadLetter[]>
  /** Throws 'dead-letter-unknown'. */
  deadLetter(position: number): Promise<DeadLetter>
  /**
   * Puts a dead letter back in front of its key, and answers nothing. Where its id was used again since, the letter is
   * only dropped, and the answer says what home knows of the newer command. Throws 'dead-letter-unknown'.
   */
  redrive(position: number): Promise<KnownId['known'] | undefined>
  /** Redrives as many of these as there is room for, in one commit. They are given in order of position. To ask again redrives none twice. */
  redriveMany?(deadLetters: readonly ListedDeadLetter[]): Promise<RedrivePage>
  /** Gives a dead letter up and lets its key go on. Throws 'dead-letter-unknown'. */
  drop(position: number): Promise<void>
  blockedKeys(): Promise<BlockedKey[]>
  /** The events that are set aside. */
  deadEvents?(options: { readonly after: number; readonly limit: number }): Promise<DeadItem[]>
  /** Lets an event that is set aside be published again. Throws 'dead-letter-unknown'. */
  redriveEvent?(position: number): Promise<void>
  /** Gives up an event that is set aside. Throws 'dead-letter-unknown'. */
  dropEvent?(position: number): Promise<void>
  /** What is wrong in the owner, and what is well. Answers within seconds, also while home does not. */
  troubles?(): Promise<Finding[]>
  /** Whether this node reaches each database on a server, by a new connection. Answers within seconds. */
  databases?(): Promise<Finding[]>
  /** The nodes on this home. */
  nodes(): Promise<readonly NodeStatus[]>
  /** Lets a node drain, or take requests again. Throws 'node-unknown', and 'node-alone' where nobody could take over. */
  drain(node: string, draining: boolean): Promise<void>
  /** This node listens there. */
  reached(...address: NodeAddress): Promise<void>
}

export interface Link {
  /** What the app is. Resolves when an owner has told; rejects when the app cannot start. */
  describe(): Promise<AppDescription>
  /** As in the description. Throws 'not-ready' until it is known: no request passes whose caller the app wants to know. */
  readonly identity: IdentityRule | null
  /**
   * Asks the app who is calling. `request` is that of the user's own server, and
   * reaches only an app in this process. Throws 'caller-unknown',
   * 'caller-refused', 'identify-failed' and 'overloaded'.
   */
  identify(headers: Readonly<Record<string, string>>, request?: unknown): Promise<Sender>
  /** Takes commands in the order of the calls. Never throws: what is wrong is told to the caller. */
  take(message: CommandMessage, caller: Caller): Taken
  /** What is known of an id now. Throws 'command-unknown'. */
  outcome(address: CommandAddress): Promise<OutcomeState>
  /** Waits until the id has an outcome. Throws 'wait-aborted', and 'outcome-missing' for an id that nobody knows. */
  awaitOutcome(address: CommandAddress, signal: AbortSignal): Promise<Settled>
  /** The answer of a query, as JSON text. */
  ask(message: QueryMessage, signal?: AbortSignal): Promise<string>
  readonly operations: Operations
}

/** How an operation or a request is carried. Its name goes over the wire, also to nodes of other versions. */
interface RoutingRule {
  /** Who answers an operation: the node that is asked, or the owner of home, which may be another node. */
  readonly by?: 'node' | 'owner'
  /** The answer is a text, and is sent as it is instead of as JSON. */
  readonly text?: true
  /** To ask again would not be the same: when an owner ends before it has answered, the next one is not asked. */
  readonly once?: true
  /** It takes a signal, which aborts when nobody waits for the answer any more. */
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
  deadEvents: { by: 'owner' },
  redriveEvent: { by: 'owner', once: true },
  dropEvent: { by: 'owner', once: true },
  troubles: { by: 'owner' },
  databases: { by: 'node' },
  nodes: { by: 'node' },
  drain: { by: 'node' },
  reached: { by: 'node' },
} as const satisfies Record<OperationName, Pick<RoutingRule, 'text' | 'once'> & Required<Pick<RoutingRule, 'by'>>>

export type OwnerOperationName = {
  [Name in OperationName]: (typeof operationTable)[Name]['by'] extends 'owner' ? Name : never
}[OperationName]

/** What callers ask between their commands, each with one argument that is plain data. */
export type RequestName = Exclude<keyof Link, 'describe' | 'identity' | 'take' | 'operations'>

const requestTable: Record<RequestName, RoutingRule> = {
  identify: {},
  outcome: {},
  awaitOutcome: { abortable: true },
  ask: { abortable: true, text: true },
}

export const operationNames = Object.keys(operationTable) as readonly OperationName[]
export const ownerOperationNames = operationNames.filter((name): name is OwnerOperationName => operationTable[name].by === 'owner')
export const requestNames = Object.keys(requestTable) as readonly RequestName[]
export const routingRules: Readonly<Record<OperationName | RequestName, RoutingRule>> = { ...operationTable, ...requestTable }

export const isOperation = (name: string): name is OperationName => Object.hasOwn(operationTable, name)
export const isRequest = (name: string): name is RequestName => Object.hasOwn(requestTable, name)

/** Loads the answers of queries that no cache has, outside of the owner's thread: in the reader, a process of its own. */
export interface QueryLoader {
  /** The answer as JSON text. Throws 'query-timeout' and 'query-failed'. */
  load(message: QueryMessage, timeoutMs: number): Promise<string>
}

/** How the last owner of this node ended, for the next one. */
export interface PreviousOwner {
  /** Positions in home of the commands that were in its batch and had no caller; null when nobody knows, since the whole node had died. */
  readonly suspects: readonly number[] | null
  /** Whether its process was killed from outside, or ended in the check of an input. Else its batch may be the cause: it exited, aborted, hung, or ran out of memory. */
  readonly killed: boolean
}

/**
 * What the owner tells of its batches, so that whoever watches its process
 * knows a hang from a slow disk, and knows the suspects after a death. Each
 * call must have left the process when it returns: the next thing may be a
 * handler that never gives the thread back.
 */
export interface BatchObserver {
  /** A batch is applied now. Its commands are those of `callers`, and those at `positions` in home that no caller waits for. The next sign is due within `ms`. */
  batchStarted(callers: readonly Caller[], positions: readonly number[], ms: number): void
  /** A long batch is alive; the next sign is due within `ms`. */
  heartbeat(ms: number): void
  /** The commit is under way, or the begin on files: that takes as long as the disk needs. */
  commitStarted(): void
  /** Between batches, commands are put into a home in files, until `batchEnded`. */
  persistStarted?(): void
  /** The batch has ended, well or not. */
  batchEnded(): void
}
