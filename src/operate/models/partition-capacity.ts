/**
 * Estimates the partitions, nodes, PostgreSQL servers and connections that a command rate needs.
 *
 * The model is linear. It assumes that the routing values spread the commands evenly, that partitions share no rows,
 * and that every owner and every edge has a core to itself.
 */
import { connectionsFor } from '../../home/node-connections.ts'

/** The connections that PostgreSQL's default `max_connections` leaves for ordinary roles. */
const defaultConnections = 97

/** The round figures that stand in for what neither a load run nor a flag has supplied. */
export const assumed = { ownerPerSecond: 10_000, edgePerSecond: 10_000, serverPerSecond: 100_000, cores: 16 } as const

/** All rates are in commands per second. */
export interface PartitionAssumptions {
  /** The highest rate of one owner, and the rate that is planned for each owner. */
  readonly ownerPerSecond: number
  readonly plannedOwnerPerSecond: number
  /** The highest rates of one edge process, and of one PostgreSQL server. */
  readonly edgePerSecond: number
  readonly serverPerSecond: number
  /** The fraction of its highest rate that is planned for an edge or a server. */
  readonly utilization: number
  /** The cores of a node. One of them is left for the node's agent and reader. */
  readonly cores: number
  readonly partitionsMax: number
}

export interface PartitionPlan {
  /** False if even `partitionsMax` owners cannot apply the rate. */
  readonly ok: boolean
  readonly needed: number
  readonly eachPerSecond: number
  readonly nodes: number
  readonly edgesPerNode: number
  /** With more than one server, each partition is a shard with its own database. */
  readonly servers: number
  readonly connectionsPerServer: number
  /** The rates at which a growing app reaches each limit, lowest first. */
  readonly limits: readonly { readonly name: 'owner' | 'connections' | 'server' | 'partitions'; readonly perSecond: number }[]
  readonly assumptions: PartitionAssumptions
}

export function planPartitions(perSecond: number, assumptions: PartitionAssumptions): PartitionPlan {
  const { ownerPerSecond, plannedOwnerPerSecond, edgePerSecond, serverPerSecond, utilization, cores, partitionsMax } = assumptions
  const edgesFor = (rate: number): number => Math.ceil(rate / (edgePerSecond * utilization))
  const nodesFor = (partitions: number, rate: number): number => Math.ceil((partitions + edgesFor(rate)) / (cores - 1))
  const servers = Math.min(partitionsMax, Math.ceil(perSecond / (serverPerSecond * utilization)))
  const needed = Math.min(partitionsMax, Math.max(servers, Math.ceil(perSecond / plannedOwnerPerSecond)))
  const nodes = nodesFor(needed, perSecond)
  const perServer = Math.ceil(needed / servers)
  let fitting = 1
  while (connectionsFor(fitting + 1, 1, nodesFor(fitting + 1, (fitting + 1) * plannedOwnerPerSecond)) <= defaultConnections) fitting += 1
  const limits: PartitionPlan['limits'] = [
    { name: 'owner', perSecond: ownerPerSecond },
    { name: 'connections', perSecond: fitting * plannedOwnerPerSecond },
    { name: 'server', perSecond: serverPerSecond },
    { name: 'partitions', perSecond: partitionsMax * Math.min(ownerPerSecond, serverPerSecond) },
  ]
  return {
    ok: perSecond / needed < Math.min(ownerPerSecond, serverPerSecond),
    needed,
    eachPerSecond: perSecond / needed,
    nodes,
    edgesPerNode: Math.ceil(edgesFor(perSecond) / nodes),
    servers,
    connectionsPerServer: connectionsFor(perServer, servers === 1 ? 1 : perServer, nodes),
    limits: limits.toSorted((a, b) => a.perSecond - b.perSecond),
    assumptions,
  }
}
