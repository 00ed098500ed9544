/** Defines what a node's agent needs from the code that runs partitions, and from the place where nodes find each other. */
import type { OpenAppOptions } from '../cluster/open-app.ts'
import type { Announcement, Layout, Partition } from '../home/partition-contract.ts'
import type { Link, Operations, NodeAddress } from '../link/contract.ts'
import type { ClusterHealthMetrics } from '../link/health-contract.ts'
import type { DetectedProblem } from '../operate/doctor/problem-log.ts'
import type { HeadraceError } from '../std/errors/errors.ts'

export interface PartitionLaunch {
  readonly partition: Partition
  /** The pre-shared key for the edges of other nodes, in base64url. */
  readonly key: string
  /** True while the node is starting for the first time. A table that does not match its declaration then fails the start. */
  readonly isNodeStarting: boolean
  /** True if edges may have sent commands to an earlier owner of the partition. */
  readonly mayResend: boolean
  /** True if another node is stopping, and has little time to hand over. */
  readonly isUrgent?: boolean
}

export type AllPartitions = NonNullable<OpenAppOptions['allPartitions']>

export interface PartitionProcess {
  /** The socket on which the edges of this node connect to the partition's owner. */
  readonly path: string
  /** Resolves with the link for the agent's own requests, once the process has joined its home. Rejects if it cannot start. */
  readonly ready: Promise<Link>
  /** Resolves if the process has failed, and is not restarted. */
  readonly failure?: Promise<HeadraceError>
  /** Stops the process. An owner first hands over to another process of the partition, if there is one. */
  stop(withinMs: number): Promise<void>
}

/** `options` are those of the agent. Only a partition that runs in the agent's process needs them. */
export type StartPartition = (launch: PartitionLaunch, options: OpenAppOptions) => PartitionProcess

/** A node whose heartbeats are recent. */
export interface LiveNode extends Announcement {
  readonly name: string
  /** False until the node has proved that it uses this database, and not a copy. No edge connects to it before that. */
  readonly isProven: boolean
  readonly commands: readonly string[]
  readonly queries: readonly string[]
}

/** The layout and the nodes of an app, as this node sees them. */
export interface Membership extends Pick<Operations, 'nodes' | 'drain' | 'reached'> {
  readonly layout: Layout
  /** Where this node serves HTTP. Absent if the app cannot have other nodes. */
  readonly httpAddress?: NodeAddress | null
  /** The members of this node's announcement that depend on the databases. */
  readonly self: Pick<Announcement, 'joined' | 'unreachable'> & { readonly isDraining: boolean }
  readonly others: readonly LiveNode[]
  /** True if another node may hold commands that their owner has not received yet. */
  readonly mayHaveUndeliveredCommands: boolean
  /** See `SharedHome.timeoutCount`. */
  readonly timeoutCount?: number
  /** Joins the other nodes. No other member may be used before that, except `announce` and `close`. */
  open(): Promise<void>
  partition(index: number): Partition
  /** Returns the pre-shared key for the owners on the node with this `life`. */
  keyOf(life: string): string
  /** Publishes this node's announcement without waiting for the next heartbeat. */
  announce(): void
  /** Returns the reason why this node cannot use the partition's database, or null. */
  problemOf(index: number): string | null
  /** False during and shortly after an outage of the partition's database. The announcements are then no reason to start a process. */
  isSteady(index: number): boolean
  healthMetrics(): Promise<ClusterHealthMetrics | null>
  detectProblems?(): DetectedProblem[]
  /** Returns the keys of the cached results that any partition has invalidated since the last call. Null stands for all keys. */
  invalidatedKeys?(): Promise<readonly string[] | null>
  close(): Promise<void>
}

export interface Member {
  announcement(): Announcement
  /** Returns true if this node has sent commands that their owner may not have received. */
  hasUnreadCalls(): boolean
  /** Returns true while a partition is moving, so that heartbeats should be frequent. */
  isMoving(): boolean
  /** Called after each heartbeat, and when the layout has changed. */
  readonly onChange: () => void
}
