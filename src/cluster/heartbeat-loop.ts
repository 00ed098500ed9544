/**
 * Writes this node's heartbeats to home and reads the heartbeats of the other nodes. The loop runs at a fixed interval,
 * and runs faster while this node is searching for the owner.
 */
import type { ClusterState, NodeInfo, SharedHome } from '../home/cluster-contract.ts'
import { detach, reportDefect } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Wakeup } from '../std/async/wakeup.ts'
import { type Moment, now } from './home-response-age.ts'
import { MissingNodes } from './missing-nodes.ts'
import type { PeerChallenge } from './peer-challenge.ts'
import { FailureDetector } from './failure-detector.ts'

const intervalMs = 200
const urgentIntervalMs = 25

export interface HeartbeatLoopDependencies {
  readonly home: SharedHome
  readonly peerChallenge: PeerChallenge
  readonly nodeInfo: () => NodeInfo
  /** Called after each successful heartbeat. The cluster state was true at some time after `sentAt`. */
  readonly onClusterState: (clusterState: ClusterState, sentAt: Moment) => void
  readonly isUrgent: () => boolean
}

export class HeartbeatLoop {
  readonly failureDetector = new FailureDetector()
  readonly missingNodes = new MissingNodes()
  readonly #dependencies: HeartbeatLoopDependencies
  readonly #lifetime = new Lifetime()
  readonly #wakeup = new Wakeup()
  #clusterState: ClusterState
  /** Resolves with the result of the next heartbeat, for the callers of `probeHome`. */
  #nextResult: PromiseWithResolvers<boolean> | null = null
  /** Null if the last heartbeat succeeded. */
  lastError: unknown = null
  /** On the monotonic clock. */
  lastSuccessAt = 0

  /** Sends the first heartbeat. This node must already have joined the cluster. */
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

  /** Sends the next heartbeat as soon as the heartbeat in flight, if any, has finished. */
  trigger(): void {
    this.#wakeup.wake()
  }

  /**
   * Resolves with true if home responds to a heartbeat that starts after this call, and with false if that heartbeat
   * fails. Never resolves after `stop`.
   */
  probeHome(): Promise<boolean> {
    this.trigger()
    this.#nextResult ??= Promise.withResolvers()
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
      // Keep running after an unexpected error, because a node without heartbeats is considered dead.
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
