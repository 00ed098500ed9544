/**
 * The one deadline of a node's stop. Each process of the node has a copy, and all copies count from the same moment:
 * the signal, or the end of `drainDelayMs`. A step waits until its own point on that clock, so the waits never add up.
 *
 *   signal ──handovers begin──> requests ──> handovers ──> work ──> home ──> partitions ──> owner ──> connections ──> end
 *                                 50%          80%          90%     └────────── the rest of `stopTimeoutMs` ──────────┘
 *
 * An inner process reaches its last step before its parent would kill it, so it can still say what it has given up.
 */
import { Lifetime } from '../std/async/lifetime.ts'

/** The end of each step that waits for work, as a share of `stopTimeoutMs`. */
const workShares = { requests: 0.5, handovers: 0.8, work: 0.9 } as const
/** The end of each step that closes something, as a share of the time after `work`. The rest is for the process to exit. */
const closeShares = { home: 0.4, partitions: 0.55, owner: 0.7, connections: 0.8, end: 0.9 } as const
/** A shorter `stopTimeoutMs` limits only the waits for work, because even an idle node needs time to close. */
const totalMsMin = 2_000

type Step = keyof typeof workShares | keyof typeof closeShares

export class StopDeadline {
  /** False if the stop has killed a process, cut off work, or left a partition without a successor. */
  isGraceful = true
  readonly #timeoutMs: () => number
  readonly #beforeStop = new Lifetime()
  #countsFrom = Number.POSITIVE_INFINITY

  constructor(timeoutMs: () => number) {
    this.#timeoutMs = timeoutMs
  }

  /** Returns the deadline of the node if the node is stopping. A part that stops alone gets a new one, of which `usedMs` are over. */
  static forPart(node: StopDeadline | undefined, timeoutMs: number, usedMs = 0): StopDeadline {
    if (node?.hasBegun === true) return node
    const own = new StopDeadline(() => timeoutMs)
    own.begin(-Math.min(usedMs, workShares.handovers * timeoutMs))
    return own
  }

  get hasBegun(): boolean {
    return this.#beforeStop.isClosed
  }

  /** The argument of `begin` for a copy in another process. It is negative once the time counts. */
  get delayMs(): number {
    return this.#countsFrom - performance.now()
  }

  /** Begins the stop, whose time counts after `delayMs`. A later call can only bring the deadline forward. */
  begin(delayMs = 0): void {
    this.#countsFrom = Math.min(this.#countsFrom, performance.now() + delayMs)
    this.#beforeStop.end()
  }

  /** Calls `listener` at once if the stop has begun. Returns a function that removes the listener. */
  onBegin(listener: () => void): () => void {
    return this.#beforeStop.onClose(listener)
  }

  /** The stop must have begun. */
  msUntil(step: Step): number {
    const timeoutMs = this.#timeoutMs()
    const workMs = workShares.work * timeoutMs
    const closeMs = Math.max(timeoutMs, totalMsMin) - workMs
    return Math.max(0, this.delayMs + (isWork(step) ? workShares[step] * timeoutMs : workMs + closeShares[step] * closeMs))
  }
}

const isWork = (step: Step): step is keyof typeof workShares => step in workShares
