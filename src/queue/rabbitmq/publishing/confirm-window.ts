/**
 * How many messages may be published and not yet confirmed, found from what the
 * broker confirms.
 *
 * Too few leave the broker idle while a confirm is on its way; too many only
 * wait there, and are published again when the connection is lost. The rate
 * tells: it grows with the window up to what the broker can do, and not beyond.
 * So the window climbs that curve, in steps of two. A size is judged by a
 * *trial*: at least `trialMs`, and as many confirms as several windows hold or
 * `trialMsMax`, all the time with the window full, for one that is not the limit tells nothing.
 *
 * - *Growing*: it doubles as long as a trial has confirmed clearly more than the
 *   one before it; the step that brought nothing is taken back.
 * - *Holding*: after `holdTrials` it tries half, and the next time the double,
 *   so it follows a broker that has become slower or faster. Half stays when it
 *   confirms about as much; the double when it confirms clearly more, and then
 *   it goes on growing.
 *
 * Where both bounds are the same it never moves.
 */

export interface WindowBounds {
  readonly min: number
  readonly max: number
}

/** Where it begins, in messages: what a broker on a disk of its own needs. Too large costs little, and too small costs speed. */
const startSize = 1_024
/** Shortest trial, in milliseconds, and its confirms, in windows: confirms come in bunches. */
const trialMs = 80
const trialWindows = 3
/** Longest trial, in milliseconds, however few are confirmed. */
const trialMsMax = 1_000
/** A doubled window must confirm so much more to be kept, and a halved one may confirm so much less. */
const gain = 1.05
const loss = 0.99
/** Trials between two tries of another size. */
const holdTrials = 20

export class ConfirmWindow {
  readonly #bounds: WindowBounds
  #size: number
  #state: 'growing' | 'holding' | 'trying-half' = 'growing'
  /** The size to go back to, and what it confirmed in a millisecond; its rate is 0 before the first trial. */
  #baseline: { readonly size: number; readonly rate: number }
  #steadyTrials = 0
  #halfIsNext = true
  /** The trial that runs; it begins with the first full window. */
  #trialStartedAt: number | null = null
  #confirmed = 0

  constructor(bounds: WindowBounds) {
    this.#bounds = bounds
    this.#size = this.#clamp(startSize)
    this.#baseline = { size: this.#size, rate: 0 }
  }

  /** Messages that may be unconfirmed. */
  get size(): number {
    return this.#size
  }

  /** Messages were confirmed. `full`: more of them wait to be published, so the window is what holds them back. */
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
