/**
 * Decides whether a standby should ask for ownership because it reaches the app's other databases, while the owner
 * reports one of them as unavailable.
 *
 * When a database comes back, a standby may notice that before the owner does, so two consecutive checks must succeed.
 * A check can also succeed although batches fail. The requests therefore back off, so that home does not keep moving.
 */
import type { ClusterState, SharedHome } from '../home/cluster-contract.ts'
import { backoffMs } from '../std/async/backoff.ts'

/** The pause between two checks, in milliseconds. */
const checkEveryMs = 1_000
const checksMin = 2
/** The first and the longest pause after a request, in milliseconds. The backoff starts again after a quiet period of that length. */
const backoffBaseMs = 10_000
const backoffMaxMs = 600_000

export class DatabaseReachability {
  readonly #home: Pick<SharedHome, 'servers' | 'probeServers'>
  #nextCheckAt = Number.NEGATIVE_INFINITY
  #successes = 0
  #requests = 0

  constructor(home: Pick<SharedHome, 'servers' | 'probeServers'>) {
    this.#home = home
  }

  /** Call it with each cluster state that a standby reads. Resolves with true if the standby should ask for ownership now. */
  async shouldRequest({ ownership, nodes }: Pick<ClusterState, 'ownership' | 'nodes'>): Promise<boolean> {
    const unavailable = nodes.find(({ name }) => name === ownership?.node)?.about.unavailable ?? []
    if (unavailable.length === 0 || !unavailable.every((name) => this.#home.servers.includes(name))) {
      this.#successes = 0
      return false
    }
    if (performance.now() < this.#nextCheckAt) return false
    if (performance.now() > this.#nextCheckAt + backoffMaxMs) this.#requests = 0
    this.#nextCheckAt = Number.POSITIVE_INFINITY
    const isReachable = await this.#home.probeServers().then(
      () => true,
      () => false,
    )
    this.#successes = isReachable ? this.#successes + 1 : 0
    const isDue = this.#successes >= checksMin
    if (isDue) this.#successes = 0
    this.#nextCheckAt = performance.now() + (isDue ? backoffMs(this.#requests++, backoffBaseMs, backoffMaxMs) : checkEveryMs)
    return isDue
  }
}
