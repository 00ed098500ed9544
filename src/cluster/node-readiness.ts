/**
 * Determines whether a write sent to this node would fail because of home. There are three cases:
 *
 * - Home is unreachable, unresponsive or read-only. This node's heartbeats are writes, five per second, and none has
 *   succeeded for some time.
 * - Home refuses batches. The owner then stops, and the next owner opens home. This state lasts while owners keep
 *   failing, or while this node lacks a prerequisite of ownership.
 * - The owner has a problem. The owner reports the problem in its heartbeats, and the other nodes report it too.
 *
 * A change of owner is none of these cases, because callers only have to wait for it.
 */
import type { ClusterState } from '../home/cluster-contract.ts'
import { pollMs, SustainedFailure } from '../std/async/health-probe.ts'
import { detach } from '../std/async/detach.ts'
import type { Lifetime } from '../std/async/lifetime.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'

/** An owner's failure stays recorded for at least this long, to see whether the next owner also fails. */
const stabilizationMs = 2_000
const retryDelayMs = 750
const reasonCharactersMax = 1_000

export interface ReadinessDependencies {
  readonly self: string
  readonly heartbeatError: () => unknown
  /** Returns why the owner in this process cannot write. Null if it can, or if this process has no owner. */
  readonly ownerProblem: () => string | null
  readonly checkPrerequisites: () => Promise<void>
}

interface Failure {
  readonly nextAttemptAt: number
  /** The last batch that home had committed at the time of the failure. */
  readonly batch: number
}

export class NodeReadiness {
  readonly #dependencies: ReadinessDependencies
  readonly #heartbeatFailure = new SustainedFailure()
  readonly #ownerFailure = new SustainedFailure()
  #clusterState: Pick<ClusterState, 'ownership' | 'nodes' | 'batch'> = { ownership: null, nodes: [], batch: 0 }
  /** Reset to null once all prerequisites of ownership are met. */
  #failure: Failure | null = null
  #isChecking = false

  constructor(dependencies: ReadinessDependencies) {
    this.#dependencies = dependencies
  }

  start(lifetime: Lifetime): void {
    lifetime.every(pollMs, 'idle', () => this.#poll())
  }

  observe(clusterState: Pick<ClusterState, 'ownership' | 'nodes' | 'batch'>): void {
    this.#clusterState = clusterState
    this.#heartbeatFailure.reset()
  }

  /** Records that an owner in this process stopped or failed to start, for a reason other than a takeover by another node. */
  recordOwnerFailure(error: unknown): void {
    this.#recordFailure(error, stabilizationMs)
  }

  /** Reported in the heartbeats. It affects readiness only while home lists this node as the owner, or lists no owner. */
  get localProblem(): string | undefined {
    return (this.#dependencies.ownerProblem() ?? this.#ownerFailure.reason)?.slice(0, reasonCharactersMax)
  }

  get reason(): string | null {
    if (this.#heartbeatFailure.reason !== null) return this.#heartbeatFailure.reason
    if (!this.#isOwnedElsewhere) return this.localProblem ?? null
    const { ownership, nodes } = this.#clusterState
    const problem = nodes.find(({ name }) => name === ownership?.node)?.about.trouble
    return problem === undefined ? null : `The node '${ownership?.node}', which owns home, cannot write. ${problem}`
  }

  get #isOwnedElsewhere(): boolean {
    const { ownership } = this.#clusterState
    return ownership !== null && ownership.node !== this.#dependencies.self
  }

  #recordFailure(error: unknown, pauseMs: number): void {
    this.#failure = { nextAttemptAt: performance.now() + pauseMs, batch: this.#clusterState.batch }
    this.#ownerFailure.record(`The owner keeps failing: ${errorMessage(error)}`)
  }

  #poll(): void {
    const heartbeatError = this.#dependencies.heartbeatError()
    this.#heartbeatFailure.record(
      heartbeatError === null ? 'Home does not respond.' : `Home does not accept writes: ${errorMessage(heartbeatError)}`,
    )
    const failure = this.#failure
    if (failure !== null && !this.#isChecking && performance.now() >= failure.nextAttemptAt) detach(this.#checkPrerequisites(failure))
  }

  async #checkPrerequisites(failure: Failure): Promise<void> {
    this.#isChecking = true
    try {
      // A commit since the owner's failure is better evidence of recovery than any probe.
      if (!this.#isOwnedElsewhere && this.#clusterState.batch <= failure.batch) await this.#dependencies.checkPrerequisites()
      if (this.#failure !== failure) return
      this.#failure = null
      this.#ownerFailure.reset()
    } catch (error) {
      this.#recordFailure(error, retryDelayMs)
    } finally {
      this.#isChecking = false
    }
  }
}
