/** Determines for each partition why a write from this node would fail. A change of owner is no problem, because callers only wait for it. */
import { partitionFindings } from '../operate/doctor/cluster-diagnostics.ts'
import type { PartitionView } from '../link/partition-contract.ts'
import type { DetectedProblem } from '../operate/doctor/problem-log.ts'
import type { Membership } from './contract.ts'
import type { NodePartitions } from './node-partitions.ts'
import { ownerOf } from './placement.ts'
import type { Router } from './router.ts'

/** A partition has a problem if this node has had no connection to an owner for this long. */
const unlinkedMsMax = 5_000
/** This reason makes a node unready like any other, but needs no operator. A start that hangs counts as stalled after a while. */
const startingReason = 'Its owner is still starting.'

export class PartitionProblems {
  readonly #membership: Membership
  readonly #partitions: NodePartitions
  readonly #router: Router
  /** The last time at which this node was connected to the owner of each partition. */
  #linkedAt: readonly number[] = []
  /** The last time at which each partition had no owner, and a node was starting a process for it. */
  readonly #startingAt = new Map<number, number>()

  constructor(membership: Membership, partitions: NodePartitions, router: Router) {
    this.#membership = membership
    this.#partitions = partitions
    this.#router = router
  }

  update(): void {
    const now = performance.now()
    this.#linkedAt = this.#router.links.map((link, index) => (link.state === 'owned' ? now : (this.#linkedAt[index] ?? now)))
    const { nodes } = this.#partitions
    for (const { partition, state } of nodes.flatMap(({ processes }) => processes))
      if (state === 'starting' && ownerOf(partition, nodes) === undefined) this.#startingAt.set(partition, now)
  }

  /** Returns null if a write to the partition would succeed. */
  of(index: number): string | null {
    const { nodes } = this.#partitions
    const { node, process } = ownerOf(index, nodes) ?? {}
    const problem = this.#membership.problemOf(index) ?? process?.problem ?? null
    if (problem !== null || performance.now() - (this.#linkedAt[index] ?? 0) < unlinkedMsMax) return problem
    const reported = nodes.flatMap(({ processes }) => processes).find((each) => each.partition === index && each.problem !== null)
    if (process === undefined && reported !== undefined) return `No node owns it. ${reported.problem}`
    if (performance.now() - (this.#startingAt.get(index) ?? Number.NEGATIVE_INFINITY) < unlinkedMsMax) return startingReason
    if (process === undefined) return 'No node owns it.'
    return `This node cannot reach its owner, the node '${node?.name}', at ${process.address?.host}:${process.address?.port}. Check the network between the two nodes, and the owner's linkHost and linkPort.`
  }

  /** Describes each partition from the latest announcements, so no owner has to respond. */
  get views(): PartitionView[] {
    const { nodes } = this.#partitions
    const owners = this.#router.links.map((_, index) => ownerOf(index, nodes))
    const meanRate = owners.reduce((sum, owner) => sum + (owner?.process.perSecond ?? 0), 0) / owners.length
    return owners.map((owner, partition) => {
      const { backlog = 0, perSecond = 0 } = owner?.process ?? {}
      const reason = this.of(partition)
      const problem = reason === startingReason ? null : reason
      const state = problem !== null ? 'unavailable' : owner === undefined ? 'waiting' : 'ready'
      const skew = meanRate === 0 ? null : Math.round((perSecond / meanRate) * 100) / 100
      return { partition, owner: owner?.node.name ?? null, state, backlog, perSecond, skew, problem }
    })
  }

  detect(): DetectedProblem[] {
    const errors = partitionFindings(this.views).filter(({ level }) => level === 'error')
    const ofPartitions = errors.length === 0 ? [] : [{ check: 'partitions', explain: () => errors }]
    return [...ofPartitions, ...(this.#membership.detectProblems?.() ?? [])]
  }

  /** A node stays ready as long as one partition accepts writes. Otherwise one failed shard would take all nodes out of service. */
  get ofNode(): string | null {
    return this.#linkedAt.some((_, index) => this.of(index) === null) ? null : `No partition accepts writes. Partition 0: ${this.of(0)}`
  }
}
