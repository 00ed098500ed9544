/**
 * Signs of life of the nodes on one home, timed on the clock of this process: no
 * two clocks are compared. While home does not answer, or this process stands
 * still, the others may be as mute, so that time does not count.
 */
import type { ClusterState } from '../home/cluster-contract.ts'
import { HeartbeatAge } from '../std/async/heartbeat-age.ts'

/** How much of the time between two looks counts, in milliseconds: what there is while home is busy, and less than makes a node gone. */
const pollGapMsMax = 1_500

interface NodeObservation {
  readonly heartbeatAge: HeartbeatAge<number>
  /** Since when the node says that it cannot serve home; null when it can. */
  readonly ineligibleSince: number | null
}

export class FailureDetector {
  readonly #now: () => number
  #observations = new Map<string, NodeObservation>()
  #hasMissedPoll = false

  constructor(now: () => number = () => performance.now()) {
    this.#now = now
  }

  observe({ nodes }: Pick<ClusterState, 'nodes'>): void {
    const now = this.#now()
    const observations = new Map<string, NodeObservation>()
    for (const { name, beat, about } of nodes) {
      const before = this.#observations.get(name)
      const heartbeatAge = before === undefined || this.#hasMissedPoll ? new HeartbeatAge<number>() : before.heartbeatAge
      heartbeatAge.observe(beat, now, pollGapMsMax)
      observations.set(name, { heartbeatAge, ineligibleSince: about.fit ? null : (before?.ineligibleSince ?? now) })
    }
    this.#observations = observations
    this.#hasMissedPoll = false
  }

  /** Home did not answer. */
  recordMissedPoll(): void {
    this.#hasMissedPoll = true
  }

  /** Since the last sign of a node, in milliseconds; for ever when home does not know it. */
  silentMs(name: string): number {
    return this.#observations.get(name)?.heartbeatAge.msAt(this.#now()) ?? Number.POSITIVE_INFINITY
  }

  /** For how long a node has said that it cannot serve home, in milliseconds. */
  ineligibleMs(name: string): number {
    const ineligibleSince = this.#observations.get(name)?.ineligibleSince ?? null
    return ineligibleSince === null ? 0 : this.#now() - ineligibleSince
  }
}
