/**
 * Tracks missing nodes. A node is missing if this node has seen it alive, and its heartbeats have stopped without a
 * clean shutdown. The row of such a node is deleted from home after a minute, and Prometheus cannot distinguish it from
 * a node that was stopped on purpose. So the live nodes remember it.
 *
 *   up ──no heartbeat──> missing ──sends a heartbeat, or is replaced──> no longer missing
 *    └──shuts down cleanly──> not reported
 *
 * A restarted node may have a new name. So each node that appears counts as the replacement of one earlier node: the
 * node with the same name, otherwise a node that has just shut down, otherwise a dead node.
 */
import type { ClusterState } from '../home/cluster-contract.ts'
import type { ClusterHealthMetrics } from '../link/health-contract.ts'
import type { FailureDetector } from './failure-detector.ts'

/** A node counts as missing after this long without a heartbeat. */
const silentMsMin = 3_000
/** A new node may replace a node that is silent for this long, because it may start before the old node counts as missing. */
const aliveSilentMsMax = 1_000
/** If the row of a missing node disappears within this time, the node was only paused, and has then shut down cleanly. */
const leavingMsMax = 30_000
/** A node that has shut down cleanly is assumed to be restarting for up to this long. */
const restartMsMax = 120_000
/** The report normally ends when a new node starts, but the replacement may have started before the missing node died. */
const missingMsMax = 3_600_000

export class MissingNodes {
  readonly #now: () => number
  #lastHeartbeats = new Map<string, number>()
  /** The live nodes: their heartbeat has been seen to change, and is recent. */
  readonly #up = new Set<string>()
  /** Oldest first. */
  readonly #missingSince = new Map<string, number>()
  readonly #leftAt = new Map<string, number>()

  /** `now` is a monotonic clock. */
  constructor(now: () => number = () => performance.now()) {
    this.#now = now
  }

  observe({ nodes }: Pick<ClusterState, 'nodes'>, failureDetector: Pick<FailureDetector, 'silentMs'>): void {
    const at = this.#now()
    const before = this.#lastHeartbeats
    this.#lastHeartbeats = new Map(nodes.map(({ name, beat }) => [name, beat]))
    for (const name of this.#up) {
      const isListed = this.#lastHeartbeats.has(name)
      if (isListed && failureDetector.silentMs(name) <= silentMsMin) continue
      this.#up.delete(name)
      ;(isListed ? this.#missingSince : this.#leftAt).set(name, at)
    }
    for (const [name, since] of this.#missingSince) {
      const hasLeft = !this.#lastHeartbeats.has(name) && at - since < leavingMsMax
      if (hasLeft) this.#leftAt.set(name, at)
      if (hasLeft || at - since > missingMsMax) this.#missingSince.delete(name)
    }
    for (const [name, since] of this.#leftAt) if (at - since > restartMsMax) this.#leftAt.delete(name)

    const arrived = nodes.filter(({ name, beat }) => (before.get(name) ?? beat) !== beat && !this.#up.has(name)).map(({ name }) => name)
    const newcomers = arrived.filter((name) => !this.#vacate(name))
    for (const _ of newcomers) {
      const silent = [...this.#up].filter((name) => failureDetector.silentMs(name) >= aliveSilentMsMax)
      const [replaced] = [...this.#leftAt.keys(), ...this.#missingSince.keys(), ...silent]
      if (replaced !== undefined) this.#vacate(replaced)
    }
    for (const name of arrived) this.#up.add(name)
  }

  /** Returns false if the node had no entry. */
  #vacate(name: string): boolean {
    return this.#leftAt.delete(name) || this.#missingSince.delete(name) || this.#up.delete(name)
  }

  read(): ClusterHealthMetrics['nodes'] {
    return [...this.#up, ...this.#missingSince.keys()].map((name) => ({ name, isUp: this.#up.has(name) }))
  }
}
