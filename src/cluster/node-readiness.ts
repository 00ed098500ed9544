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

/**
 * After an owner has failed, the failure stays recorded for at least this long, to see whether the next owner also
 * fails. In milliseconds.
 */
const stabilizationMs = 2_000
/** The delay before a node checks again whether it meets the prerequisites for becoming the owner, in milliseconds. */
const retryDelayMs = 750
/** The maximum length of the problem description in a heartbeat, in characters. */
const reasonCharactersMax = 1_000

export interface ReadinessDependencies {
  /** The name of this node. */
  readonly self: string
  /** Returns the error of the last heartbeat, or null if that heartbeat succeeded. */
  readonly heartbeatError: () => unknown
  /**
   * Returns the reason why the owner in this process cannot write. Returns null if the owner can write, or if this
   * process has no owner.
   */
  readonly ownerProblem: () => string | null
  /** Throws if something that an owner needs is unavailable. */
  readonly checkPrerequisites: () => Promise<void>
}

/** Describes a failure of an owner, or a failed check of an owner's prerequisites. */
interface Failure {
  readonly nextAttemptAt: number
  /** The number of the last batch that home had committed at the time of the failure. */
  readonly batch: number
}

export class NodeReadiness {
  readonly #dependencies: ReadinessDependencies
  readonly #heartbeatFailure = new SustainedFailure()
  readonly #ownerFailure = new SustainedFailure()
  #clusterState: Pick<ClusterState, 'ownership' | 'nodes' | 'batch'> = { ownership: null, nodes: [], batch: 0 }
  /** The most recent failure. Reset to null once all prerequisites of ownership are met. */
  #failure: Failure | null = null
  #isChecking = false

  constructor(dependencies: ReadinessDependencies) {
    this.#dependencies = dependencies
  }

  /** Starts monitoring whether writes to this node would fail. Called when this node begins to send heartbeats. */
  start(lifetime: Lifetime): void {
    lifetime.every(pollMs, 'idle', () => this.#poll())
  }

  /** Records a successful heartbeat and the cluster state that it returned. */
  observe(clusterState: Pick<ClusterState, 'ownership' | 'nodes' | 'batch'>): void {
    this.#clusterState = clusterState
    this.#heartbeatFailure.reset()
  }

  /** Records that an owner in this process stopped or failed to start, for a reason other than a takeover by another node. */
  recordOwnerFailure(error: unknown): void {
    this.#recordFailure(error, stabilizationMs)
  }

  /**
   * The problem that this node reports in its heartbeats. The problem affects readiness only while home lists this node
   * as the owner, or lists no owner.
   */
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

  /** True if home lists another node as the owner. */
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
      // Skip checking the prerequisites of ownership if a batch has committed since the owner failed. A commit is better evidence
      // of recovery than any probe.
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
