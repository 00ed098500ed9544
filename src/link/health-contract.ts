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

export interface LimitMetrics {
  /** The name of the option that sets the limit, or 'disk' or 'memory'. */
  readonly limit: string
  /** The fraction of the limit that is in use, from 0 to about 1. */
  readonly share: number
  /** When stored outcomes will reach the limit at the recent rate. Null if they will not reach it. */
  readonly reachedInMs: number | null
  /** True if the owner warns about this limit. */
  readonly isNear: boolean
}

export interface LogHealthMetrics {
  /** The number of messages waiting in the log. Null if the number is not known yet, or if the log does not report it. */
  readonly behind: number | null
  /** The age of the oldest message that is being read. Absent if the log does not report it. */
  readonly lagMs?: number | undefined
  /** How long reading has been failing, or 0 while it succeeds. */
  readonly troubleMs: number
}

export interface OwnerHealthMetrics {
  /** How long the current batch has been running, over all attempts. 0 if no batch is running. */
  readonly batchMs: number
  /** 0 if no commit is running. */
  readonly commitMs: number
  /** The tables in which another transaction has locked a row, and how long commands have been waiting for that lock. */
  readonly held: readonly { readonly database: string; readonly table: string | null; readonly ms: number }[]
  /** The age of the oldest waiting command whose key is not blocked. 0 if there is no such command. */
  readonly unparkedMs: number
  /** The number of requests in the waiting room, and how long the oldest has waited. */
  readonly room: { readonly size: number; readonly oldestMs: number }
  /** The recent refusals for lack of capacity. */
  readonly refusedPerSecond: number
  /** The recent refusals by a rate limit. */
  readonly limitedPerSecond: number
  readonly greediest: readonly { readonly tenant: string; readonly takenPerSecond: number; readonly refusedPerSecond: number }[]
  readonly limits: readonly LimitMetrics[]
  /** Present only if the app reads commands from a Kafka or RocketMQ log. */
  readonly log?: LogHealthMetrics
  readonly followUps: FollowUpMetrics
}

export interface ClusterHealthMetrics {
  readonly name: string
  /** The time since this node last got a response from home. */
  readonly homeSilentMs: number
  /** How many more connections home's server would accept from the app. Null if the server did not respond in time. */
  readonly connectionsLeft: number | null
  /** The live nodes and the missing nodes. A node that shut down cleanly is not listed. */
  readonly nodes: readonly { readonly name: string; readonly isUp: boolean }[]
}

export interface HealthMetrics {
  /** True if this node is the owner, or is connected to the owner. */
  readonly hasOwner: boolean
  readonly troubles: readonly StorageFault[]
  /** Null while this node is a standby. */
  readonly owner: OwnerHealthMetrics | null
  /** Null if home is a SQLite file. */
  readonly shared: ClusterHealthMetrics | null
  /** Present if the app has partitions. `owner` then covers the partitions that this node owns. */
  readonly partitions?: readonly PartitionView[]
}
