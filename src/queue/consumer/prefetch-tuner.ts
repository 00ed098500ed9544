/**
 * How much to take at once, found from what the engine and the handler do.
 *
 * Prefetch follows Little's law: while one take is on its way, the handlers use
 * up (rate × time of a take) messages, so twice that many, beside those in
 * hand, keep them busy. Where the engine is what is waited for, that is not
 * enough: a take that comes when nothing is left to do was too small for what
 * it costs, so the next one is twice as large, until the handlers are kept busy
 * or the bound is reached; after that the size falls back slowly. A slow engine
 * or a fast handler raises it, and nothing else does: messages in memory are
 * messages that no other consumer can have.
 */

/** Weight of the newest measurement in the running averages. */
const smoothingWeight = 0.2
/** Rates are measured over at least this long, in milliseconds. */
const sampleMs = 20
/** What is kept of the size by a take that came in time. */
const decay = 0.95

export interface PrefetchBounds {
  readonly min: number
  readonly max: number
}

export class PrefetchTuner {
  readonly #bounds: PrefetchBounds
  readonly #fixedSize: number | undefined
  #takeMs = 1
  #handledPerMs = 0
  #handledInSample = 0
  #boostedSize = 0
  #sampleStartedAt: number

  constructor(bounds: PrefetchBounds, fixedSize: number | undefined, now: number) {
    this.#bounds = bounds
    this.#fixedSize = fixedSize
    this.#sampleStartedAt = now
  }

  /** Messages of the partition to have in memory. */
  get size(): number {
    if (this.#fixedSize !== undefined) return this.#fixedSize
    return Math.min(this.#bounds.max, Math.max(this.#littlesLawSize, Math.ceil(this.#boostedSize)))
  }

  /** A take that found messages took this long; `wasStarved` when the handlers had nothing left to do. */
  recordTake(ms: number, wasStarved: boolean): void {
    this.#takeMs += (ms - this.#takeMs) * smoothingWeight
    this.#boostedSize = wasStarved ? this.size * 2 : this.#boostedSize * decay
  }

  /** Messages were handled. */
  recordHandled(count: number, now: number): void {
    this.#handledInSample += count
    const ms = now - this.#sampleStartedAt
    if (ms < sampleMs) return
    this.#handledPerMs += (this.#handledInSample / ms - this.#handledPerMs) * smoothingWeight
    this.#handledInSample = 0
    this.#sampleStartedAt = now
  }

  get #littlesLawSize(): number {
    return Math.floor(2 * this.#handledPerMs * this.#takeMs) + this.#bounds.min
  }
}
