/**
 * Defines what is stored about the partitions of an app. Each partition is an ordinary home. The *layout* says how many
 * of these homes exist, where they are, and how commands are routed to them.
 *
 * In PostgreSQL, each database of the app has a *root*: the tables that an app without partitions would use as its home.
 * The root is sealed, so no owner can open it. It stores the layout, and the heartbeats of the nodes.
 */

export interface Layout {
  /** Increases with each change of the count. Each generation has its own homes. */
  readonly generation: number
  readonly count: number
  /** The `partitionBy` of every command that a version of the app has defined. */
  readonly rules: Readonly<Record<string, string>>
}

export interface ServerLayout extends Layout {
  /** A random value that all shards of the app share. The keys for the connections to the owners are derived from it. */
  readonly secret: string
  /** The names of the partitions' schemas begin with this text. */
  readonly schemaPrefix: string
  /** The partition that this database holds. Absent if the database holds all partitions. */
  readonly shard?: number
  /** Present while the first start is still writing the layout to the other shards. */
  readonly isIncomplete?: true
  /** The counts of the earlier generations. An app that still declares one of them may start. */
  readonly earlierCounts: readonly number[]
  /** The schemas of the sealed homes whose command ids are still recognised. */
  readonly sealedSchemas: readonly string[]
}

export interface Partition {
  readonly index: number
  readonly count: number
  readonly generation: number
  /** The PostgreSQL schema of the partition's home. Absent for SQLite files. */
  readonly schema?: string
  readonly sealedSchemas?: readonly string[]
}

/** The position in one lane of each partition of an earlier generation. Null if the partition had not begun the lane. */
export type InheritedPositions = readonly (string | null)[]

/** What a partition stores about the log that it reads commands from. See `owner/command-log/partition-share.ts`. */
export interface PartitionLogState {
  /** The read position in each lane. */
  readonly positions: Readonly<Record<string, string>>
  /** For each lane, the earlier generations in which some partition had read further. */
  readonly inherited?: Readonly<Record<string, readonly InheritedPositions[]>>
  /** True from a change of the count until the partition has read the log's backlog. The sealed homes keep their outcomes meanwhile. */
  readonly isCatchingUp?: boolean
}

/** The node and the owner that a sealed home records. No node can have this name. */
export const sealedOwner = '(sealed)'

/**
 * The state of the process that runs a partition on a node.
 * - 'starting': it is loading the app.
 * - 'standby': it has joined the partition's home, and can take over.
 * - 'stalled': it has not responded, or has been unable to use home, for some time.
 * - 'failed': it could not start, and this node does not try again for a while.
 */
export type ProcessState = 'starting' | 'standby' | 'owner' | 'stalled' | 'stopping' | 'failed'

/** What the process of a partition reports to its node. */
export interface PartitionStatus {
  readonly isOwner: boolean
  /** False if the process cannot send heartbeats to its home, or cannot be the owner. */
  readonly isHealthy: boolean
  readonly epoch: number
  /** The address at which edges of other nodes connect. Absent for SQLite files. */
  readonly address?: { readonly host: string; readonly port: number }
  /** The reason why a write would fail, or null. */
  readonly problem: string | null
  /** The number of accepted commands that have no outcome yet. */
  readonly backlog: number
  /** The recent number of commands per second that got an outcome. */
  readonly perSecond: number
}

export interface ProcessReport extends Omit<PartitionStatus, 'isOwner' | 'isHealthy'> {
  readonly partition: number
  readonly state: ProcessState
}

/** What a node publishes about its partitions with each heartbeat. Placement and routing use nothing else. */
export interface Announcement {
  /** Random for each process that publishes announcements. The key for the node's owners is derived from it. */
  readonly life: string
  /** Increases with each announcement, so that the latest one can be chosen among several shards. */
  readonly sequence: number
  /** The node's place in the join order. */
  readonly joined: number
  readonly generation: number
  /** A 'draining' node gives its partitions away, and takes only those that no other node can take. A 'leaving' node takes none. */
  readonly mode: 'ready' | 'draining' | 'leaving'
  /** The partitions whose database the node cannot reach. */
  readonly unreachable: readonly number[]
  readonly processes: readonly ProcessReport[]
}
