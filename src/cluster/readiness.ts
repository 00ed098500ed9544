/**
 * Why a write sent to this node would not go through, as far as home is the cause.
 *
 *   home is gone, silent    The signs of life of this node are writes, five in a
 *   or read-only            second: none has gone through for long.
 *   home refuses batches    The owner ends of that, and the next one opens home. It lasts
 *                           while owners go on ending, or the node lacks what they need.
 *   the owner has trouble   It says so with its signs of life, and the others repeat it.
 *
 * A change of the owner is none of these: callers only wait for it.
 */
import type { ClusterState } from '../home/cluster-contract.ts'
import { pollMs, SustainedFailure } from '../std/async/health-probe.ts'
import { detach } from '../std/async/detach.ts'
import type { Lifetime } from '../std/async/lifetime.ts'
import { errorMessage } from '../std/errors/thrown.ts'

/** After an owner has failed, the next one has so many milliseconds to fail, too. */
const stabilizationMs = 2_000
/** Between two looks for what an owner lacks, in milliseconds. */
const retryDelayMs = 750
/** Longest reason that goes with a sign of life, in characters. */
const reasonCharactersMax = 1_000

export interface ReadinessDependencies {
  /** The name of this node. */
  readonly self: string
  /** Why the last sign of life failed; null when it did not. */
  readonly heartbeatError: () => unknown
  /** Why the owner in this process cannot write; null when it can, or there is none. */
  readonly ownerProblem: () => string | null
  /** Throws what an owner would lack. */
  readonly checkPrerequisites: () => Promise<void>
}

/** An owner has failed, or was found to lack something. */
interface Failure {
  readonly nextAttemptAt: number
  /** The last one of home then. */
  readonly batch: number
}

export class NodeReadiness {
  readonly #dependencies: ReadinessDependencies
  readonly #heartbeatFailure = new SustainedFailure()
  readonly #ownerFailure = new SustainedFailure()
  #clusterState: Pick<ClusterState, 'ownership' | 'nodes' | 'batch'> = { ownership: null, nodes: [], batch: 0 }
  /** Null once nothing is missing. */
  #failure: Failure | null = null
  #isChecking = false

  constructor(dependencies: ReadinessDependencies) {
    this.#dependencies = dependencies
  }

  /** This node gives signs of life from now on. */
  start(lifetime: Lifetime): void {
    lifetime.every(pollMs, 'idle', () => this.#poll())
  }

  /** A sign of life went through. */
  observe(clusterState: Pick<ClusterState, 'ownership' | 'nodes' | 'batch'>): void {
    this.#clusterState = clusterState
    this.#heartbeatFailure.reset()
  }

  /** An owner in this process has ended, or did not begin, and not because another node took home. */
  recordOwnerFailure(error: unknown): void {
    this.#recordFailure(error, stabilizationMs)
  }

  /** What this node tells the others: it counts while home names this node. */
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

  /** Whether home names another node. */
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
      // A commit since then says more than any look.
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
