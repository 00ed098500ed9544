/**
 * Defines the interface to a home that several nodes share: which nodes exist, and which node owns home. Only the owner
 * writes. The other nodes are standbys.
 *
 * Only `open` is needed for correctness. The transaction that makes a node the owner also fences off all previous
 * owners. The other methods help a node decide when to take over, and find the current owner.
 */
import type { HeadraceError } from '../std/errors/errors.ts'
import type { Home, HomeOptions } from './contract.ts'
import type { Announcement } from './partition-contract.ts'

/** Distinguishes a node from the other nodes that share home. */
export interface NodeIdentity {
  readonly name: string
  /** An id that is new each time that the whole node starts. It stays the same when one of the node's processes is restarted. */
  readonly life: string
  /**
   * Returns true if the node is stopping because of a fatal error. Such a node stays in the node list like a crashed
   * node, so that the other nodes report it as missing.
   */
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
  /** The Headrace version that the node runs. */
  readonly version: string
  /** The names of the commands that the node's app defines, and that callers can send. */
  readonly commands: readonly string[]
  /** The names of the app's internal commands. Omitted if there are none. */
  readonly internal?: readonly string[]
  /** The names of the queries that the node's app defines. Nodes of version 0.2.0 omit this field. */
  readonly queries?: readonly string[]
  /** The names of the app's databases other than home. Omitted if there are none. */
  readonly servers?: readonly string[]
  /** The names of the databases other than home that this node, as the owner, cannot write to. Omitted if there are none. */
  readonly unavailable?: readonly string[]
  /** The number of the last batch whose invalidations the node's cache has received. */
  readonly seen: number
  /** True if the node, as far as it knows, is able to act as the owner of home. */
  readonly fit: boolean
  /** True if the node has commands that the owner may not have received yet. Nodes of earlier versions omit this field. */
  readonly sends?: boolean
  /** The problem that makes all writes fail while this node owns home, if any. Nodes of earlier versions omit this field. */
  readonly trouble?: string | undefined
  /**
   * A random value that the node's process generates. Other nodes echo it to prove that they use the same database.
   * `repeats` echoes the challenges that this node has read from other nodes (see `cluster/peer-challenge.ts`). Nodes
   * of version 0.2.0 omit both fields.
   */
  readonly challenge?: string
  readonly repeats?: readonly string[]
  /** Present in the root of an app with partitions. */
  readonly partitions?: Announcement
  /** Present if the node has no partitions, and goes on with partitions when its home is sealed. */
  readonly followsPartitions?: true
}

/** A node's row in home's node table. */
export interface NodeRow {
  readonly name: string
  /** The node's place in the join order. A node that joins later gets a higher number. */
  readonly joined: number
  /** The heartbeat counter. It keeps increasing while the node is alive. */
  readonly beat: number
  /** True if the node wants no new requests and does not want to become the owner of home. */
  readonly draining: boolean
  readonly about: NodeInfo
}

/** Describes the current owner of home. */
export interface Ownership {
  readonly node: string
  /** The unique name of this owner. A new name is generated each time that a node opens home. */
  readonly owner: string
  readonly epoch: number
  /**
   * Identifies this period of ownership. It is unique in the whole history of this home, including terms that were lost
   * in a database failover.
   */
  readonly term: string
  /** True if the owner has closed home cleanly. */
  readonly closed: boolean
  /** The name of the node that should become the next owner, or null if no node was chosen. */
  readonly successor: string | null
  /** True if the owner's process has exited or has lost its database session. This is detected because the owner's session lock is free. */
  readonly ended: boolean
  /** The time since the last heartbeat of the owner's node, in milliseconds, measured with the database server's clock. */
  readonly silentMs: number
}

export interface ClusterState {
  /** The current owner, or null if no node has ever owned home. */
  readonly ownership: Ownership | null
  /** The number of the last batch that home has committed. */
  readonly batch: number
  /** Identifies the database server that hosts home. The value differs between servers, and changes when a server restarts. */
  readonly server: string
  /** The secret from which the TLS keys for the links between nodes are derived. */
  readonly secret: string
  readonly nodes: readonly NodeRow[]
  /**
   * True if the node rows may have been copied from another database by logical replication. Only set while the node
   * list contains a node without a `challenge`, the random value with which nodes verify that they share a database.
   */
  readonly isSubscriber?: boolean
  /** Present while `headrace partitions set` asks the owner to start no batch (`resize/hold.ts`). */
  readonly isHeld?: true
  /**
   * Set if home lacks batches that this node committed as the owner. This happens after a database failover to a
   * lagging standby server.
   */
  readonly lost?: HeadraceError
}

/**
 * Identifies a batch by its number, the ownership term (period of ownership of home) in which it was the latest batch,
 * and the database server that reported it.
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

/** The number of home's last batch, and the database server that had that batch. */
export type ServerBatch = Pick<ObservedBatch, 'server' | 'batch'>

/** The last committed batch that a node knows about. */
export interface KnownBatch extends ServerBatch {
  /**
   * The database server on which the latest takeover of home happened, or '-' if home did not record that server. The
   * value dates from when the node saw this batch.
   */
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

/** The cached query results that have been invalidated in home since a cache last checked. */
export interface Invalidations {
  /** The last batch whose cache invalidations are included in this result. */
  readonly seen: ObservedBatch
  /** The keys of the invalidated query results. Null if the keys cannot be determined, in which case the whole cache must be cleared. */
  readonly keys: readonly string[] | null
}

export interface SharedHome {
  /**
   * The local address of this machine's connection to home. Other nodes that can reach home can probably reach this
   * machine at that address.
   */
  readonly host: string
  /** How many times the heartbeat connection to home has timed out. Connections that were opened before the latest timeout may be dead. */
  readonly timeoutCount: number
  /** The names of the app's databases other than home. */
  readonly servers: readonly string[]
  /** Adds this node to the node list. Throws 'node-name-taken' if a live node already has the same name. */
  join(info: NodeInfo): Promise<void>
  /** Writes this node's heartbeat and returns the state of the cluster. Joins again if other nodes have removed this node as dead. */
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
  /**
   * Returns the keys that a cache must drop if the cache is up to date as of batch `since`. Pass null if the cache has
   * not seen any batch yet.
   */
  invalidatedSince(since: ObservedBatch | null): Promise<Invalidations>
  /** Like `invalidatedSince`, for the homes in several schemas of this database, in one message. The map is keyed by schema. */
  invalidatedInPartitions(since: ReadonlyMap<string, ObservedBatch | null>): Promise<Invalidations[]>
  /** Removes this node from the node list and closes the database connections. */
  close(): Promise<void>
}
