/**
 * The metrics for alerts that a node reports about its own health and about the other nodes. They are reported promptly
 * even if a database is unresponsive.
 */
import type { FollowUpMetrics } from './follow-up-contract.ts'
import type { PartitionView } from './partition-contract.ts'

/**
 * The reasons why writes can fail:
 * - 'full': a disk is full.
 * - 'crowded': a database server has no connections left.
 * - 'away': a database server is unavailable.
 * - 'locked': another program has locked a database file.
 */
export const storageFaults = ['full', 'crowded', 'away', 'locked'] as const
export type StorageFault = (typeof storageFaults)[number]

/** How close the owner is to reaching one of the app's limits, or to running out of disk space or memory. */
export interface LimitMetrics {
  /** The name of the option that sets the limit, or 'disk' or 'memory'. */
  readonly limit: string
  /** The fraction of a capacity limit, such as disk space or memory, that is in use. It ranges from 0 to about 1. */
  readonly share: number
  /** The time until stored outcomes will reach the limit at the recent rate, in milliseconds. Null if they will not reach it. */
  readonly reachedInMs: number | null
  /** True if the usage is so close to this capacity limit that the owner warns about it. */
  readonly isNear: boolean
}

/** Health metrics of the Kafka or RocketMQ log from which the app reads commands. */
export interface LogHealthMetrics {
  /** The number of messages waiting in the log. Null if the number is not known yet, or if the log does not report it. */
  readonly behind: number | null
  /** The age of the oldest message that is being read, in milliseconds. Missing if the log does not report the age. */
  readonly lagMs?: number | undefined
  /** How long reading from the log has been failing, in milliseconds. 0 while reading succeeds. */
  readonly troubleMs: number
}

export interface OwnerHealthMetrics {
  /** How long the current batch has been running without a commit, including all attempts, in milliseconds. 0 if no batch is running. */
  readonly batchMs: number
  /** How long the current commit has been running, in milliseconds. 0 if no commit is running. */
  readonly commitMs: number
  /** The tables in which another transaction has locked a row, and how long commands have been waiting for that lock. */
  readonly held: readonly { readonly database: string; readonly table: string | null; readonly ms: number }[]
  /** The age of the oldest waiting command whose key is not blocked, in milliseconds. 0 if there is no such command. */
  readonly unparkedMs: number
  /** The number of requests in the waiting room, and how long the oldest has waited. Absent if the owner runs an earlier release. */
  readonly room?: { readonly size: number; readonly oldestMs: number }
  /** The recent number of commands per second that were refused because the app was out of capacity. */
  readonly refusedPerSecond: number
  /** The recent number of commands per second that were refused by a rate limit. */
  readonly limitedPerSecond: number
  /** The tenants that recently sent the most commands. */
  readonly greediest: readonly { readonly tenant: string; readonly takenPerSecond: number; readonly refusedPerSecond: number }[]
  /** The usage of each limit. Absent if the owner runs an earlier release. */
  readonly limits?: readonly LimitMetrics[]
  /** Present only if the app reads commands from a Kafka or RocketMQ log. */
  readonly log?: LogHealthMetrics
  /** Absent if the owner runs an earlier release. */
  readonly followUps?: FollowUpMetrics
}

/** Health metrics of a node that shares its home with other nodes. */
export interface ClusterHealthMetrics {
  readonly name: string
  /** The time since this node last got a response from home, in milliseconds. */
  readonly homeSilentMs: number
  /**
   * The number of additional connections that home's database server would accept from the app. Null if the server did
   * not respond in time.
   */
  readonly connectionsLeft: number | null
  /** The live nodes and the missing nodes. A node that shut down cleanly is not listed. */
  readonly nodes: readonly { readonly name: string; readonly isUp: boolean }[]
}

export interface HealthMetrics {
  /** True if this node is the owner, or is connected to the owner. */
  readonly hasOwner: boolean
  readonly troubles: readonly StorageFault[]
  /** The owner's metrics, or null while this node is a standby. */
  readonly owner: OwnerHealthMetrics | null
  /** The cluster's metrics, or null if home is a SQLite file. */
  readonly shared: ClusterHealthMetrics | null
  /** Present if the app has partitions. `owner` then covers the partitions that this node owns. */
  readonly partitions?: readonly PartitionView[]
}
