/**
 * Divides the connections that a node may open to one database among the node's processes.
 *
 * Queries get `readersMax`, which their only pool enforces. `poolMax` is for everything else. Without partitions, the
 * owner's process gets all of it. With partitions, the agent gets a fixed part, and each partition an equal part of the
 * rest, because one node may have to run all partitions.
 */
import { ConnectionBudget } from '../connections/connection-budget.ts'
import type { DatabaseHandle } from '../databases/contract.ts'
import type { ConnectOptions, ParticipantHandle } from '../databases/participant-contract.ts'

/** The default connections of a partition: for its heartbeats, for its batch, and two for lookups. */
const connectionsPerPartition = 4
/** The connections of a node's agent in each database: for its heartbeats, and for cached queries. */
const connectionsPerNode = 2
const ownerDefault = 10
/** An owner needs one connection for its batch, one for lookups, and one for heartbeats or for cancelling a statement. */
const ownerMin = 3

/** Returns the connections that one server needs for its partitions and its databases. Queries need further connections. */
export const connectionsFor = (partitions: number, databases: number, nodes: number): number =>
  partitions * connectionsPerPartition + databases * nodes * connectionsPerNode

/** The numbers of a database with shards apply to each shard. */
export interface ConnectionPlan {
  readonly agent: number
  /** The connections of each process that owns a home, or stands by for it. */
  readonly owner: number
  readonly owners: number
  readonly readers: number
  readonly total: number
}

/** `partitions` is null for an app without partitions. Returns null for a file, and for a pool of the user, which has its own limit. */
export function planConnections(handle: DatabaseHandle, partitions: number | null, hasQueries = true): ConnectionPlan | null {
  const { poolSizes, shards } = handle as ParticipantHandle
  if (poolSizes === undefined) return null
  const { poolMax, readersMax, extraPerCommit = 0 } = poolSizes
  const readers = hasQueries ? readersMax : 0
  const [agent, fallback] = partitions === null ? [0, ownerDefault] : [connectionsPerNode, connectionsPerPartition + extraPerCommit]
  const owners = shards === undefined ? (partitions ?? 1) : 1
  const owner = poolMax === undefined ? fallback : Math.max(ownerMin + extraPerCommit, Math.floor((poolMax - agent) / owners))
  return { agent, owner, owners, readers, total: agent + owners * owner + readers }
}

/** Returns handles whose participants together stay within the part of one process. A later call replaces the budgets of an earlier call. */
export function withConnectionBudgets(
  databases: readonly DatabaseHandle[],
  partitions: number | null,
  part: 'agent' | 'owner',
): DatabaseHandle[] {
  const limited = (handle: ParticipantHandle, max: number): ParticipantHandle => {
    const budget = new ConnectionBudget(max)
    return {
      ...handle,
      ...(handle.shards !== undefined && { shards: handle.shards.map((shard) => limited(shard, max)) }),
      connect: (options?: ConnectOptions) => handle.connect({ budget, ...options }),
    }
  }
  return databases.map((handle) => {
    const plan = planConnections(handle, partitions)
    return plan === null ? handle : limited(handle as ParticipantHandle, plan[part])
  })
}
