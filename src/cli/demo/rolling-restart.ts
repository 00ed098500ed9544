/**
 * Restarts the nodes one after the other while orders come, as for a new version
 * of an app: a node drains, leaves home to another one, stops, and is started
 * again. New requests go to the other nodes meanwhile, as they do behind a balancer
 * that heeds /readyz. Then no request may fail.
 */
import { pause } from '../../std/async/backoff.ts'
import { withAbort } from '../../std/async/timeout.ts'
import type { JobResponse } from '../load/response.ts'
import type { NodeProcess } from './node-process.ts'
import type { SaleNodes } from './sale-nodes.ts'

/** Orders that are left get thinner, so that they last about as long as the slowest restart, in milliseconds. */
const remainingOrdersSpreadMs = 10_000

/** What was sent to a node before it was left out is there after so long, in milliseconds. */
const inFlightGraceMs = 100

export interface RollingRestartOptions {
  readonly nodes: SaleNodes
  /** Resolves when nothing new is sent to a node that drains, or when it has its share again. */
  readonly setExcluded: (node: NodeProcess, isExcluded: boolean) => Promise<void>
  /** It begins when so many orders are answered. */
  readonly startAtCount: number
  /** Resolves when nothing else disturbs the nodes. */
  readonly waitForKills: () => Promise<unknown>
  /** Ends it after the node that is under way. */
  readonly signal: AbortSignal
}

export class RollingRestart {
  /** Nodes that are back. */
  restarted = 0
  /** Codes of requests that failed meanwhile. */
  readonly failures: string[] = []
  readonly #options: RollingRestartOptions
  #running: Promise<void> | null = null
  #finished: AbortController | null = null

  constructor(options: RollingRestartOptions) {
    this.#options = options
  }

  /** True while nodes are restarted. */
  get running(): boolean {
    return this.#finished?.signal.aborted === false
  }

  /** Tells how many orders are answered. */
  onCompleted(count: number): void {
    if (this.#running !== null || count < this.#options.startAtCount) return
    this.#running = this.#run()
    // Whoever waits for the end hears of the error.
    this.#running.catch(() => {})
  }

  /** A request is sent again, since this was its answer. */
  onRetry({ code }: JobResponse): void {
    // It was never sent: the node was left out.
    if (this.running && code !== 'ECONNREFUSED') this.failures.push(code ?? 'none')
  }

  /** Resolves when the next order may come, of so many that are left. */
  throttle(remaining: number): Promise<void> | null {
    return this.running ? pause(remainingOrdersSpreadMs / remaining, this.#finished?.signal) : null
  }

  /** Resolves when every node is back. */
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
        // A balancer that has ended never hears of it.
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
