/**
 * Defines the interface to a home that several nodes share: which nodes exist, and which node owns home. Only the owner
 * writes. The other nodes are standbys.
 *
 * Only `open` is needed for correctness. The transaction that makes a node the owner also fences off all previous
 * owners. The other methods help a node decide when to take over, and find the current owner.
 *
 * A *term* is one period of ownership.
 */
import type { HeadraceError } from '../std/errors/errors.ts'
import type { Home, HomeOptions } from './contract.ts'
import type { Announcement } from './partition-contract.ts'

export interface NodeIdentity {
  readonly name: string
  /** New each time that the whole node starts, but not when only one of its processes is restarted. */
  readonly life: string
  /** A node that stops because of a fatal error stays in the list like a crashed node, so that it is reported as missing. */
  readonly hasFailed?: () => boolean
}

/** The information that a node publishes about itself with each heartbeat. */
export interface NodeInfo {
  /** The host at which other nodes connect to this node. */
  readonly host: string
  readonly port: number
  /** The URL at which clients reach this node, or null while the node is not listening for clients. */
  readonly url: string | null
  /** The URL of the node's separate port for /readyz and /admin, as reported in the node's status. */
  readonly operationsUrl?: string | null
  readonly ownServer?: true
  /** The version of Headrace. Every version must publish this field, by which the others recognize it. */
  readonly version: string
  /** The names of the commands that the node's app defines, and that callers can send. */
  readonly commands: readonly string[]
  /** The names of the app's internal commands. Omitted if there are none. */
  readonly internal?: readonly string[]
  /** The names of the queries that the node's app defines. */
  readonly queries: readonly string[]
  /** The names of the app's databases other than home. Omitted if there are none. */
  readonly servers?: readonly string[]
  /** The names of the databases other than home that this node, as the owner, cannot write to. Omitted if there are none. */
  readonly unavailable?: readonly string[]
  /** The number of the last batch whose invalidations the node's cache has received. */
  readonly seen: number
  /** True if the node, as far as it knows, is able to act as the owner. */
  readonly fit: boolean
  /** True if the node has commands that the owner may not have received yet. */
  readonly sends: boolean
  /** The problem that makes all writes fail while this node owns home, if any. */
  readonly trouble?: string | undefined
  /**
   * A random value that the node's process generates. Other nodes echo it to prove that they use the same database.
   * `repeats` echoes the challenges that this node has read from other nodes (see `cluster/peer-challenge.ts`).
   */
  readonly challenge: string
  readonly repeats: readonly string[]
  /** Present in the root of an app with partitions. */
  readonly partitions?: Announcement
  /** Present if the node has no partitions, and goes on with partitions when its home is sealed. */
  readonly followsPartitions?: true
}

export interface NodeRow {
  readonly name: string
  /** The node's place in the join order. A node that joins later gets a higher number. */
  readonly joined: number
  /** The heartbeat counter. It keeps increasing while the node is alive. */
  readonly beat: number
  /** True if the node wants no new requests and does not want to become the owner. */
  readonly draining: boolean
  readonly about: NodeInfo
}

export interface Ownership {
  readonly node: string
  /** A unique name, which is generated each time that a node opens home. */
  readonly owner: string
  readonly epoch: number
  /** Unique in the whole history of this home, including the terms that were lost in a database failover. */
  readonly term: string
  /** True if the owner has closed home cleanly. */
  readonly closed: boolean
  /** The name of the node that should become the next owner, or null if no node was chosen. */
  readonly successor: string | null
  /** True if the owner's session lock is free, because its process has exited or has lost its database session. */
  readonly ended: boolean
  /** The time since the last heartbeat of the owner's node, by the database server's clock. */
  readonly silentMs: number
}

export interface ClusterState {
  /** Null if no node has ever owned home. */
  readonly ownership: Ownership | null
  readonly batch: number
  /** Identifies the database server that hosts home. The value differs between servers, and changes when a server restarts. */
  readonly server: string
  /** The secret from which the TLS keys for the links between nodes are derived. */
  readonly secret: string
  readonly nodes: readonly NodeRow[]
  /** Present while `headrace partitions set` asks the owner to start no batch (`resize/hold.ts`). */
  readonly isHeld?: true
  /** Set if home lacks batches that this node committed as the owner, after a failover to a lagging standby server. */
  readonly lost?: HeadraceError
}

/**
 * Identifies a batch by its number, the term in which it was the latest batch, and the database server that reported
 * it.
 *
 * The number alone is ambiguous. After a database failover, a lagging replica continues counting from its own last
 * batch, so different batches get the same numbers. The server is needed too. After it reported the batch, it may have
 * returned data from later batches, which the replica never received.
 */
export interface ObservedBatch {
  readonly server: ClusterState['server']
  readonly term: string
  readonly batch: number
  /** True if the owner, and the owners of all unfinished batches, produce the tags that this node's live queries need. */
  readonly isTagged?: boolean
}

export type ServerBatch = Pick<ObservedBatch, 'server' | 'batch'>

/** The last committed batch that a node knows about. */
export interface KnownBatch extends ServerBatch {
  /** The server of the latest takeover at the time when the node saw this batch, or '-' if home did not record it. */
  readonly takenOn: string
  /** The time when the node first learned of the batch, in milliseconds since 1970. */
  readonly at: number
}

/**
 * Persists the last batch that a node knows about, so that the value survives a restart of the node's process. The
 * methods are synchronous, so a written value is already outside the process when `write` returns. They never throw.
 */
export interface LastBatchStore {
  read(): KnownBatch | null
  write(known: KnownBatch): void
}

/** Begins each invalidated key that carries tags (`owner/live/tags.ts`). By itself, it invalidates the results of all live queries. */
export const tagKeyPrefix = '\u0001tags'

export interface Invalidations {
  /** The last batch whose cache invalidations are included in this result. */
  readonly seen: ObservedBatch
  /** Null if the keys cannot be determined, in which case the whole cache must be cleared. */
  readonly keys: readonly string[] | null
}

export interface SharedHome {
  /** The local address of the connection to home. Nodes that can reach home can probably reach this machine there. */
  readonly host: string
  /** Counts the timeouts of the heartbeat connection. Connections that were opened before the latest one may be dead. */
  readonly timeoutCount: number
  /** The names of the app's databases other than home. */
  readonly servers: readonly string[]
  /** Throws 'node-name-taken' if a live node has the same name, and 'node-version-differs' if a live node has another version. */
  join(info: NodeInfo): Promise<void>
  /**
   * Writes this node's heartbeat and returns the state of the cluster, without the nodes of other versions. Joins again if
   * other nodes have removed this node as dead. Throws 'node-version-differs' while a node of another version owns home.
   */
  heartbeat(info: NodeInfo): Promise<ClusterState>
  /**
   * Makes this node the owner of home, provided that home still matches `observed`. No other node may have become the
   * owner since then. The observed owner, if it was able to serve home, must not have sent another heartbeat.
   *
   * Throws 'home-taken' if home has changed. Can also throw any error that opening a home throws.
   */
  open(options: HomeOptions, observed: ClusterState): Promise<Home>
  /** Checks whether this node could open home, without changing anything. Throws the reason if it could not. */
  probe(): Promise<void>
  /** Like `probe`, for the app's databases other than home. */
  probeServers(): Promise<void>
  /** Returns how many more connections the database server would allow the app to open. The check needs no extra connection. */
  connectionsLeft(): Promise<number>
  /** Names the node that should become the next owner. The current owner then hands home over to that node. */
  proposeSuccessor(successor: string): Promise<void>
  /** Marks a node as draining, or lets it accept requests again. Returns false if the node does not exist. */
  drain(name: string, draining: boolean): Promise<boolean>
  /** Removes a node whose heartbeats have stopped. Does nothing if the node has sent another heartbeat since `node` was read. */
  removeNode(node: NodeRow): Promise<void>
  /** Returns the keys that a cache must drop if it is up to date as of `since`, which is null if it has seen no batch. */
  invalidatedSince(since: ObservedBatch | null): Promise<Invalidations>
  /** Like `invalidatedSince`, for the homes in several schemas of this database, in one message. The map is keyed by schema. */
  invalidatedInPartitions(since: ReadonlyMap<string, ObservedBatch | null>): Promise<Invalidations[]>
  /** Removes this node from the node list and closes the database connections. */
  close(): Promise<void>
}
