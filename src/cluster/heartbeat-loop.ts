/** Gives this node's signs of life, and hears those of the others: now and then, and at once when the owner is looked for. */
import type { ClusterState, NodeInfo, SharedHome } from '../home/cluster-contract.ts'
import { type Deferred, deferred } from '../std/async/deferred.ts'
import { detach, reportDefect } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Wakeup } from '../std/async/wakeup.ts'
import { type Moment, now } from './response-age.ts'
import { MissingNodes } from './missing-nodes.ts'
import type { PeerChallenge } from './peer-challenge.ts'
import { FailureDetector } from './failure-detector.ts'

/** Between two signs of life, and while the owner is looked for, in milliseconds. */
const intervalMs = 200
const urgentIntervalMs = 25

export interface HeartbeatLoopDependencies {
  readonly home: SharedHome
  readonly peerChallenge: PeerChallenge
  readonly nodeInfo: () => NodeInfo
  /** This node was as home says at some time since `sentAt`. */
  readonly onClusterState: (clusterState: ClusterState, sentAt: Moment) => void
  /** Whether there is a reason not to wait. */
  readonly isUrgent: () => boolean
}

export class HeartbeatLoop {
  readonly failureDetector = new FailureDetector()
  readonly missingNodes = new MissingNodes()
  readonly #dependencies: HeartbeatLoopDependencies
  readonly #lifetime = new Lifetime()
  readonly #wakeup = new Wakeup()
  #clusterState: ClusterState
  /** Who waits for the next look. */
  #nextResult: Deferred<boolean> | null = null
  /** Why home did not answer; null when it did. */
  lastError: unknown = null
  /** When home answered last, on the monotonic clock. */
  lastSuccessAt = 0

  /** This node has joined. */
  static async create(dependencies: HeartbeatLoopDependencies): Promise<HeartbeatLoop> {
    return new HeartbeatLoop(dependencies, await dependencies.home.heartbeat(dependencies.nodeInfo()))
  }

  private constructor(dependencies: HeartbeatLoopDependencies, clusterState: ClusterState) {
    this.#dependencies = dependencies
    this.#clusterState = clusterState
    this.#observe(clusterState)
  }

  get peerChallenge(): PeerChallenge {
    return this.#dependencies.peerChallenge
  }

  get clusterState(): ClusterState {
    return this.#clusterState
  }

  start(): void {
    detach(this.#run())
  }

  /** Looks as soon as the look under way has ended. */
  trigger(): void {
    this.#wakeup.wake()
  }

  /** Looks, and tells whether home has answered a look that began after this call. Never resolves after `stop`. */
  probeHome(): Promise<boolean> {
    this.trigger()
    this.#nextResult ??= deferred()
    return this.#nextResult.promise
  }

  stop(): void {
    this.#lifetime.end()
  }

  async #run(): Promise<void> {
    const { signal } = this.#lifetime
    for (;;) {
      await this.#wakeup.wait({ signal, ms: this.#dependencies.isUrgent() ? urgentIntervalMs : intervalMs })
      if (signal.aborted) return
      const nextResult = this.#nextResult
      this.#nextResult = null
      // A node without signs of life is taken for gone.
      await this.#sendHeartbeat().catch(reportDefect)
      nextResult?.resolve(this.lastError === null)
    }
  }

  #observe(clusterState: ClusterState): void {
    this.failureDetector.observe(clusterState)
    this.lastSuccessAt = performance.now()
    this.missingNodes.observe(clusterState, this.failureDetector)
    if (this.peerChallenge.observe(clusterState)) this.trigger()
  }

  async #sendHeartbeat(): Promise<void> {
    const { home, nodeInfo, onClusterState } = this.#dependencies
    const sentAt = now()
    try {
      this.#clusterState = await home.heartbeat(nodeInfo())
      this.lastError = null
      this.#observe(this.#clusterState)
    } catch (error) {
      this.lastError = error
      this.failureDetector.recordMissedPoll()
      return
    }
    if (!this.#lifetime.isClosed) onClusterState(this.#clusterState, sentAt)
  }
}
