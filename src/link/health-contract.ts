/** What a node knows of its own health and of the other nodes, as figures for alerts. It is told in time, whatever a database does. */

/** Why writes fail: a disk is full, a server has no connection left or is away, or another program has a file locked. */
export const storageFaults = ['full', 'crowded', 'away', 'locked'] as const
export type StorageFault = (typeof storageFaults)[number]

/** How near the owner is to a limit of the app, or to the end of its disk or memory. */
export interface LimitMetrics {
  /** The option, 'disk' or 'memory'. */
  readonly limit: string
  /** Of the limit that is used, from 0 to about 1. */
  readonly share: number
  /** When outcomes will have used it up at the recent rate, in milliseconds; null when they will not. */
  readonly reachedInMs: number | null
  /** The owner warns of it. */
  readonly isNear: boolean
}

/** Of the log that commands come from. */
export interface LogHealthMetrics {
  /** Messages that wait there; null while that is not known, and where the log does not tell. */
  readonly behind: number | null
  /** For how long they cannot be read, in milliseconds; 0 while they can. */
  readonly troubleMs: number
}

export interface OwnerHealthMetrics {
  /** For how long the work in hand has not come to a commit, all tries counted, in milliseconds; 0 while there is none. */
  readonly batchMs: number
  /** For how long the commit under way has run, in milliseconds; 0 while there is none. */
  readonly commitMs: number
  /** The tables with a row that another transaction holds, and for how long commands have waited for it. */
  readonly held: readonly { readonly database: string; readonly table: string | null; readonly ms: number }[]
  /** Age of the oldest command whose key is not blocked, in milliseconds; 0 while there is none. */
  readonly unparkedMs: number
  /** Commands a second that were lately refused since the app had no room. */
  readonly refusedPerSecond: number
  /** Commands a second that a rate limit has lately refused. */
  readonly limitedPerSecond: number
  /** The tenants that have lately sent most. */
  readonly greediest: readonly { readonly tenant: string; readonly takenPerSecond: number; readonly refusedPerSecond: number }[]
  /** An owner of an earlier release does not tell them. */
  readonly limits?: readonly LimitMetrics[]
  /** Only with a log beside the path. */
  readonly log?: LogHealthMetrics
}

/** Of a node among those that share a home. */
export interface ClusterHealthMetrics {
  readonly name: string
  /** Since home last answered this node, in milliseconds. */
  readonly homeSilentMs: number
  /** Connections that the server of home would still give to the app; null when it did not tell in time. */
  readonly connectionsLeft: number | null
  /** The nodes that live, and those that are missed. A node that has left in order is not among them. */
  readonly nodes: readonly { readonly name: string; readonly isUp: boolean }[]
}

export interface HealthMetrics {
  /** This node applies the commands, or is connected to the node that does. */
  readonly hasOwner: boolean
  readonly troubles: readonly StorageFault[]
  /** Null while this node stands by. */
  readonly owner: OwnerHealthMetrics | null
  /** Null with a home in files. */
  readonly shared: ClusterHealthMetrics | null
}
