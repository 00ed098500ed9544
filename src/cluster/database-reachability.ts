/**
 * Decides whether a standby should ask for ownership because it reaches the app's other databases, while the owner
 * reports one of them as unavailable.
 *
 * When a database comes back, a standby may notice that before the owner does, so two consecutive checks must succeed.
 *
 * A check can also succeed although an owner cannot use the database. A term of this node as the owner is *futile* if
 * the node reports a database as unavailable to which it has committed nothing in that term. Only futile terms make a
 * node back off, so home does not keep moving, and a node that has merely lost a database for a while is not held back.
 */
import type { ClusterState, SharedHome } from '../home/cluster-contract.ts'
import { backoffMs } from '../std/async/backoff.ts'

const checkEveryMs = 1_000
const checksMin = 2
/**
 * If a check has failed since the last futile term, it sees what was wrong. This many successes in a row then end the
 * backoff.
 */
const recoveryChecksMin = 5
/** The first and the longest pause after a futile term. */
const backoffBaseMs = 10_000
const backoffMaxMs = 600_000
/** The futile terms are forgotten when no owner has reported an unavailable database for this long. */
const quietMs = 60_000

type ObservedState = Pick<ClusterState, 'ownership' | 'nodes'>

export class DatabaseReachability {
  readonly #home: Pick<SharedHome, 'servers' | 'probeServers'>
  #nextCheckAt = Number.NEGATIVE_INFINITY
  #successes = 0
  #unavailableAt = Number.NEGATIVE_INFINITY
  #backoff: { readonly terms: number; readonly lastTerm: string | undefined; readonly until: number; hasCheckFailed: boolean } | null = null

  constructor(home: Pick<SharedHome, 'servers' | 'probeServers'>) {
    this.#home = home
  }

  /** Call it with each cluster state that the owner reads. `written` names the databases to which this term has committed. */
  observeOwnTerm(clusterState: ObservedState, written: readonly string[]): void {
    const unavailable = this.#observe(clusterState)
    this.#successes = 0
    if (unavailable.length === 0) return
    const term = clusterState.ownership?.term
    const { terms = 0, lastTerm } = this.#backoff ?? {}
    const until = performance.now() + backoffMs(terms, backoffBaseMs, backoffMaxMs)
    if (unavailable.every((name) => written.includes(name))) this.#backoff = null
    else if (term !== lastTerm) this.#backoff = { terms: terms + 1, lastTerm: term, until, hasCheckFailed: false }
  }

  /** Call it with each cluster state that a standby reads. Resolves with true if the standby should ask for ownership now. */
  async shouldRequest(clusterState: ObservedState): Promise<boolean> {
    const unavailable = this.#observe(clusterState)
    if (unavailable.length === 0 || !unavailable.every((name) => this.#home.servers.includes(name))) {
      this.#successes = 0
      return false
    }
    if (performance.now() < this.#nextCheckAt) return false
    this.#nextCheckAt = Number.POSITIVE_INFINITY
    const isReachable = await this.#home.probeServers().then(
      () => true,
      () => false,
    )
    this.#successes = isReachable ? this.#successes + 1 : 0
    const backoff = this.#backoff
    if (backoff !== null && !isReachable) backoff.hasCheckFailed = true
    const isBackingOff = backoff !== null && performance.now() < backoff.until
    const isDue = isBackingOff ? backoff.hasCheckFailed && this.#successes >= recoveryChecksMin : this.#successes >= checksMin
    if (isDue) this.#successes = 0
    this.#nextCheckAt = performance.now() + checkEveryMs
    return isDue
  }

  /** Returns the databases that the owner reports as unavailable. */
  #observe({ ownership, nodes }: ObservedState): readonly string[] {
    const unavailable = nodes.find(({ name }) => name === ownership?.node)?.about.unavailable ?? []
    if (unavailable.length > 0) this.#unavailableAt = performance.now()
    else if (performance.now() > this.#unavailableAt + quietMs) this.#backoff = null
    return unavailable
  }
}
