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

/** The remaining orders are spread over this time, which is about the duration of the slowest restart. */
const remainingOrdersSpreadMs = 10_000

/** The time that requests in flight have to reach a node after it has been excluded. */
const inFlightGraceMs = 100

export interface RollingRestartOptions {
  readonly nodes: SaleNodes
  /** Resolves when the change has taken effect. */
  readonly setExcluded: (node: NodeProcess, isExcluded: boolean) => Promise<void>
  /** The number of completed orders at which the rolling restart begins. */
  readonly startAtCount: number
  /** Resolves when all of the demo's kills have finished, so that they cannot interfere with the rolling restart. */
  readonly waitForKills: () => Promise<unknown>
  /** Stops the rolling restart after the node that is currently being restarted. */
  readonly signal: AbortSignal
}

export class RollingRestart {
  restarted = 0
  readonly failures: string[] = []
  readonly #options: RollingRestartOptions
  #running: Promise<void> | null = null
  #finished: AbortController | null = null

  constructor(options: RollingRestartOptions) {
    this.#options = options
  }

  get running(): boolean {
    return this.#finished?.signal.aborted === false
  }

  onCompleted(count: number): void {
    if (this.#running !== null || count < this.#options.startAtCount) return
    this.#running = this.#run()
    // Prevent an unhandled rejection. The caller of `settled()` receives the error.
    this.#running.catch(() => {})
  }

  onRetry({ code }: JobResponse): void {
    // The demo's client returns ECONNREFUSED for an excluded node without sending the request, so that is no failure.
    if (this.running && code !== 'ECONNREFUSED') this.failures.push(code ?? 'none')
  }

  /** Resolves when the next order may be sent. Returns null if no rolling restart is in progress. */
  throttle(remaining: number): Promise<void> | null {
    return this.running ? pause(remainingOrdersSpreadMs / remaining, this.#finished?.signal) : null
  }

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
        // The wait must be abortable, because a balancer that has exited never notices the node's new state.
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
