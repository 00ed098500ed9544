/**
 * Adapts the *confirm window*, the number of messages that may be published but not yet confirmed, to the rate at which
 * the broker confirms messages.
 *
 * If the window is too small, the broker is idle while confirms are in transit. If it is too large, messages only queue
 * up in the broker, and must be republished when the connection is lost. The confirm rate rises with the window size
 * until it reaches the broker's capacity. The window searches for that point by doubling or halving its size.
 *
 * Each size is measured in a *trial*. A trial lasts at least `trialMs`, and ends when several windows of messages have
 * been confirmed or `trialMsMax` has passed. The window must be full during the whole trial, because the rate says
 * nothing about a window that is not the bottleneck.
 *
 * - *Growing*: the size doubles as long as each trial has a clearly higher rate than the previous trial. The last
 *   doubling, which brought no gain, is undone.
 * - *Holding*: after every `holdTrials` trials, the window alternately tests half and double its size, so that it
 *   follows a broker that has become slower or faster. The halved size is kept if the rate stays about the same. The
 *   doubled size is kept if the rate is clearly higher, and the window then resumes growing.
 *
 * If the lower and upper bounds are equal, the size never changes.
 */

export interface WindowBounds {
  readonly min: number
  readonly max: number
}

/**
 * A broker with a dedicated disk needs this size to reach its full throughput. A window that is too large costs little,
 * but a window that is too small reduces throughput.
 */
const startSize = 1_024
/** A shorter trial would be inaccurate, because confirms arrive in bursts. */
const trialMs = 80
const trialWindows = 3
const trialMsMax = 1_000
/** A doubled size is kept above the previous rate times `gain`, and a halved size above that rate times `loss`. */
const gain = 1.05
const loss = 0.99
const holdTrials = 20

export class ConfirmWindow {
  readonly #bounds: WindowBounds
  #size: number
  #state: 'growing' | 'holding' | 'trying-half' = 'growing'
  /** The size to return to if another size proves no better, and its confirms per millisecond (0 before the first trial). */
  #baseline: { readonly size: number; readonly rate: number }
  #steadyTrials = 0
  #halfIsNext = true
  /** Null if no trial is running. A trial starts as soon as the window is full. */
  #trialStartedAt: number | null = null
  #confirmed = 0

  constructor(bounds: WindowBounds) {
    this.#bounds = bounds
    this.#size = this.#clamp(startSize)
    this.#baseline = { size: this.#size, rate: 0 }
  }

  get size(): number {
    return this.#size
  }

  /** `full` is true if more messages are waiting to be published, which means that the window is the bottleneck. */
  recordConfirms(count: number, full: boolean, now: number): void {
    if (this.#bounds.min === this.#bounds.max) return
    if (!full) {
      this.#trialStartedAt = null
      return
    }
    this.#confirmed += count
    if (this.#trialStartedAt !== null) {
      const ms = now - this.#trialStartedAt
      if (ms < trialMs || (ms < trialMsMax && this.#confirmed < this.#size * trialWindows)) return
      this.#evaluateTrial({ size: this.#size, rate: this.#confirmed / ms })
    }
    this.#trialStartedAt = now
    this.#confirmed = 0
  }

  #evaluateTrial(trial: { readonly size: number; readonly rate: number }): void {
    const baseline = this.#baseline
    switch (this.#state) {
      case 'growing':
        if (trial.rate > baseline.rate * gain) this.#grow(trial)
        else this.#holdSize(baseline)
        return
      case 'trying-half':
        this.#holdSize(trial.rate > baseline.rate * loss ? trial : baseline)
        return
      case 'holding':
        this.#baseline = { size: trial.size, rate: baseline.rate + (trial.rate - baseline.rate) / 4 }
        this.#steadyTrials += 1
        if (this.#steadyTrials >= holdTrials) this.#tryOtherSize()
    }
  }

  #grow(trial: { readonly size: number; readonly rate: number }): void {
    this.#baseline = trial
    this.#size = this.#clamp(trial.size * 2)
    if (this.#size === trial.size) this.#holdSize(trial)
  }

  #holdSize(baseline: { readonly size: number; readonly rate: number }): void {
    this.#state = 'holding'
    this.#baseline = baseline
    this.#size = baseline.size
    this.#steadyTrials = 0
  }

  #tryOtherSize(): void {
    const isHalf = this.#halfIsNext
    this.#halfIsNext = !isHalf
    this.#steadyTrials = 0
    const size = this.#clamp(isHalf ? this.#size / 2 : this.#size * 2)
    if (size === this.#size) return
    this.#size = size
    this.#state = isHalf ? 'trying-half' : 'growing'
  }

  #clamp(size: number): number {
    return Math.min(this.#bounds.max, Math.max(this.#bounds.min, Math.round(size)))
  }
}
