/**
 * Tracks the heartbeats of the nodes that share a home. Heartbeats are timed on the clock of this process, so no two
 * clocks are compared. Time in which home does not respond, or in which this process is paused, is not counted, because
 * the other nodes may also have been unable to send heartbeats.
 */
import type { ClusterState } from '../home/cluster-contract.ts'
import { HeartbeatAge } from '../std/async/heartbeat-age.ts'

/**
 * At most this much of the time between two polls is added to the age of a heartbeat. The value covers the delays of a
 * busy home, and is less than the timeout after which a node is considered dead.
 */
const pollGapMsMax = 1_500

interface NodeObservation {
  readonly heartbeatAge: HeartbeatAge<number>
  /** Null if the node is eligible. */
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

  recordMissedPoll(): void {
    this.#hasMissedPoll = true
  }

  /** Returns infinity if home does not list the node. */
  silentMs(name: string): number {
    return this.#observations.get(name)?.heartbeatAge.msAt(this.#now()) ?? Number.POSITIVE_INFINITY
  }

  ineligibleMs(name: string): number {
    const ineligibleSince = this.#observations.get(name)?.ineligibleSince ?? null
    return ineligibleSince === null ? 0 : this.#now() - ineligibleSince
  }
}
