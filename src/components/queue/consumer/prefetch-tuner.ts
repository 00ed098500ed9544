/**
 * Tunes the number of messages to prefetch, based on the measured speed of the engine and of the handlers.
 *
 * The base size follows Little's law. While one fetch is in flight, the handlers consume (rate × fetch duration)
 * messages. Twice that number, in addition to the messages that are being handled, keeps the handlers busy.
 *
 * That size is too small if the engine is the bottleneck. If the handlers are already idle when a fetch returns, the
 * fetch was too small for its cost, so the size is doubled. This repeats until the handlers stay busy or the limit is
 * reached. After that, the size decays slowly.
 *
 * Only a slow engine or a fast handler increases the size, because prefetched messages are unavailable to other
 * consumers.
 */

/** The weight of the newest measurement in the moving averages. */
const smoothingWeight = 0.2
/** The minimum interval over which the rate of handled messages is measured. */
const sampleMs = 20
/** An increased size shrinks by this factor after each fetch that returns while the handlers are still busy. */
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

  /** The number of the partition's messages that should be held in memory. */
  get size(): number {
    if (this.#fixedSize !== undefined) return this.#fixedSize
    return Math.min(this.#bounds.max, Math.max(this.#littlesLawSize, Math.ceil(this.#boostedSize)))
  }

  /** Called for a fetch that returned messages. `wasStarved` is true if the handlers had run out of messages. */
  recordTake(ms: number, wasStarved: boolean): void {
    this.#takeMs += (ms - this.#takeMs) * smoothingWeight
    this.#boostedSize = wasStarved ? this.size * 2 : this.#boostedSize * decay
  }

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
