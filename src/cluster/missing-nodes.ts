/**
 * The nodes that this one misses: it has seen them live, and they fell silent
 * without leaving. Home forgets such a node after a minute, and Prometheus cannot
 * tell it from one that was stopped, so the living remember it.
 *
 *   up ──silent──> missed ──gives a sign, or another takes its place──> over
 *    └──leaves in order──> over
 *
 * A node that is started anew may have another name. So each node that comes takes
 * one place: its own, else that of a node that has just left, else that of a dead one.
 */
import type { ClusterState } from '../home/cluster-contract.ts'
import type { ClusterHealthMetrics } from '../link/health-contract.ts'
import type { FailureDetector } from './failure-detector.ts'

/** A node is missed after so long without a sign, in milliseconds. */
const silentMsMin = 3_000
/** The place of a node whose last sign is older can be taken, in milliseconds: its replacement may be there before it is missed. */
const aliveSilentMsMax = 1_000
/** A node whose row goes so soon after it was missed has left by itself, after a long stop, in milliseconds. */
const leavingMsMax = 30_000
/** A node that has left in order may be restarting for so long, in milliseconds. */
const restartMsMax = 120_000
/** A node is missed for so long at most, in milliseconds: its replacement may have come before it died. */
const missingMsMax = 3_600_000

export class MissingNodes {
  readonly #now: () => number
  /** The last sign of each node that home lists. */
  #lastHeartbeats = new Map<string, number>()
  /** Nodes whose sign was seen to change, and that are not silent. */
  readonly #up = new Set<string>()
  /** Each with the time since which it is, the oldest first. */
  readonly #missingSince = new Map<string, number>()
  readonly #leftAt = new Map<string, number>()

  /** `now` is a monotonic clock, in milliseconds. */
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

  /** False when the node had no place. */
  #vacate(name: string): boolean {
    return this.#leftAt.delete(name) || this.#missingSince.delete(name) || this.#up.delete(name)
  }

  read(): ClusterHealthMetrics['nodes'] {
    return [...this.#up, ...this.#missingSince.keys()].map((name) => ({ name, isUp: this.#up.has(name) }))
  }
}
