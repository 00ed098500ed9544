/**
 * The operations of an agent. Most of them cover the whole app, and give the same result on every node. `status` and
 * `vitals` cover only the partitions of this node, so that the metrics of all nodes add up.
 */
import { sharesTables } from '../../app/partitioning.ts'
import type { OpenAppOptions } from '../../cluster/open-app.ts'
import type { Operations, Readiness } from '../../link/contract.ts'
import type { PartitionView } from '../../link/partition-contract.ts'
import { checkConnectionLimits } from '../../operate/doctor/connection-limits.ts'
import { noServices } from '../../owner/operator-requests.ts'
import type { QueryService } from '../../owner/queries/query-service.ts'
import { singleFlight } from '../../std/async/single-flight.ts'
import type { Membership } from '../contract.ts'
import type { NodePartitions } from '../node-partitions.ts'
import type { PartitionProblems } from '../problems.ts'
import type { Router } from '../router.ts'
import { findingOperations } from './findings.ts'
import { historyOperations } from './history.ts'
import { localReader, totalCounts, totalHealth, totalStatus } from './node-totals.ts'
import { Owners } from './owners.ts'
import { storedItemOperations } from './stored-items.ts'

export interface AgentOperationsDependencies {
  readonly options: OpenAppOptions
  readonly membership: Membership
  readonly partitions: NodePartitions
  readonly router: Router
  readonly problems: PartitionProblems
  /** Returns the agent's own query service, or null if each partition serves its own queries. */
  readonly queries: () => QueryService | null
  readonly readiness: () => Readiness
}

export function agentOperations(dependencies: AgentOperationsDependencies): Omit<Operations, 'routes' | 'deliver'> {
  const { options, membership, partitions, router, problems, queries, readiness } = dependencies
  const { databases } = options.definition
  const isDatabaseDown = (index: number): boolean => partitions.nodes.every(({ unreachable }) => unreachable.includes(index))
  const owners = new Owners(router, (index) =>
    isDatabaseDown(index) || router.links[index]?.state !== 'owned' ? problems.of(index) : null,
  )
  const views = (): PartitionView[] => problems.views
  const readStatuses = localReader(partitions, (process) => process.status())
  const readHealth = localReader(partitions, (process) => process.vitals())
  const findings = findingOperations(owners, databases, views)
  const checkLimits = singleFlight(() => checkConnectionLimits(options.definition, router.routes.count, partitions.nodes.length))
  return {
    ...noServices,
    ...options.services,
    ...storedItemOperations(owners, sharesTables(databases)),
    ...historyOperations(owners, () => queries()?.recent.list(performance.now()) ?? []),
    ...findings,
    databases: async () => (await Promise.all([findings.databases(), checkLimits()])).flat(),
    homeCounts: async () => totalCounts(await owners.askAll((owner) => owner.homeCounts())),
    async status() {
      const total = totalStatus(await readStatuses())
      const cache = queries()?.stats ?? total.cache
      return { ...readiness(), ...total, inFlight: Math.max(total.inFlight, router.commandCount), cache: cache && { ...cache } }
    },
    readiness: async () => readiness(),
    async vitals() {
      const [all, shared] = await Promise.all([readHealth(), membership.healthMetrics()])
      return {
        hasOwner: router.links.some(({ state }) => state === 'owned'),
        troubles: [...new Set(all.flatMap(({ troubles }) => troubles))],
        owner: totalHealth(all.flatMap(({ owner }) => owner ?? [])),
        shared,
        partitions: views(),
      }
    },
    partitions: async () => views(),
    nodes: () => membership.nodes(),
    drain: (node, draining) => membership.drain(node, draining),
    reached: (...address) => membership.reached(...address),
  }
}
