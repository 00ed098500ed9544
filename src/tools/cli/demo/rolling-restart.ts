/**
 * Restarts the nodes one at a time while orders arrive, as when a new version of an app is deployed. Each node drains,
 * hands ownership of home to another node, stops, and starts again. Meanwhile, new requests go to the other nodes, as
 * they would behind a balancer that checks /readyz. Under these conditions, no request may fail.
 */
import { pause } from '../../../std/async/backoff.ts'
import { withAbort } from '../../../std/async/timeout.ts'
import type { JobResponse } from '../load/response.ts'
import type { NodeProcess } from './node-process.ts'
import type { SaleNodes } from './sale-nodes.ts'

/**
 * During the rolling restart, the remaining orders are slowed down and spread over this time, in milliseconds. It is
 * about the duration of the slowest restart.
 */
const remainingOrdersSpreadMs = 10_000

/** The time allowed for requests in flight to reach a node after the node has been excluded from new requests, in milliseconds. */
const inFlightGraceMs = 100

export interface RollingRestartOptions {
  readonly nodes: SaleNodes
  /** Excludes a draining node from new requests, or includes the node again. Resolves when the change has taken effect. */
  readonly setExcluded: (node: NodeProcess, isExcluded: boolean) => Promise<void>
  /** The number of completed orders at which the rolling restart begins. */
  readonly startAtCount: number
  /** Resolves when all of the demo's kills have finished, so that they cannot interfere with the rolling restart. */
  readonly waitForKills: () => Promise<unknown>
  /** Stops the rolling restart after the node that is currently being restarted. */
  readonly signal: AbortSignal
}

export class RollingRestart {
  /** The number of nodes that have been restarted so far. */
  restarted = 0
  /** The error codes of the requests that failed during the rolling restart. */
  readonly failures: string[] = []
  readonly #options: RollingRestartOptions
  #running: Promise<void> | null = null
  #finished: AbortController | null = null

  constructor(options: RollingRestartOptions) {
    this.#options = options
  }

  /** True while the rolling restart is in progress. */
  get running(): boolean {
    return this.#finished?.signal.aborted === false
  }

  /** Receives the number of completed orders, and begins the rolling restart when that number reaches `startAtCount`. */
  onCompleted(count: number): void {
    if (this.#running !== null || count < this.#options.startAtCount) return
    this.#running = this.#run()
    // Prevent an unhandled rejection. The caller of `settled()` receives the error.
    this.#running.catch(() => {})
  }

  /** Called with the failed response whenever a request is retried. Records the failure if the rolling restart is in progress. */
  onRetry({ code }: JobResponse): void {
    // ECONNREFUSED does not count as a failure. The demo's client returns this code without sending the request if the node is
    // excluded from receiving requests.
    if (this.running && code !== 'ECONNREFUSED') this.failures.push(code ?? 'none')
  }

  /**
   * Returns a promise that resolves when the next order may be sent, given the number of remaining orders. Returns null
   * if no rolling restart is in progress.
   */
  throttle(remaining: number): Promise<void> | null {
    return this.running ? pause(remainingOrdersSpreadMs / remaining, this.#finished?.signal) : null
  }

  /** Resolves when all nodes have been restarted. */
  async settled(): Promise<void> {
    await this.#running
  }

  async #run(): Promise<void> {
    const { nodes, setExcluded, waitForKills, signal } = this.#options
    await waitForKills()
    const finished = new AbortController()
    this.#finished = finished
    try {
      for (const node of nodes.all) {
        if (signal.aborted) return
        await nodes.drain(node)
        // The wait for the load balancer to exclude the node must be abortable, because a balancer that has exited never notices
        // the node's new state.
        await withAbort(setExcluded(node, true), signal)
        await pause(inFlightGraceMs)
        await node.stop()
        await node.start()
        await withAbort(setExcluded(node, false), signal)
        this.restarted += 1
      }
    } finally {
      finished.abort()
    }
  }
}
