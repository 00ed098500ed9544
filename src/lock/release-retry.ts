/**
 * Tells the engine that an acquisition is over, until it has heard it, the lease has
 * run out by itself, or the locks are closed. `close()` waits for a call that is on its way.
 */
import { backoffMs } from '../std/async/backoff.ts'
import { detach } from '../std/async/detach.ts'
import { isPassing } from '../std/async/retry.ts'
import type { Lifetime } from '../std/async/lifetime.ts'
import type { LockClock } from './clock.ts'
import type { LockEnd, LockEngine } from './contract.ts'

const retryBaseMs = 20
const retryMaxMs = 1_000
/** How long a request is expected to be on its way at most, in milliseconds, after its caller has given up. */
const lateMsMax = 60_000
const latePauseMsMin = 100
const latePauseGrowth = 3

export class Releases {
  readonly #engine: LockEngine
  readonly #clock: LockClock
  readonly #life: Lifetime

  constructor(engine: LockEngine, clock: LockClock, life: Lifetime) {
    this.#engine = engine
    this.#clock = clock
    this.#life = life
  }

  /**
   * Tries once and answers what the engine said; null when it did not answer.
   * Then it goes on in the background, until `until` at most. Never rejects.
   */
  async giveBack(key: string, id: string, until: number, attempt = 0): Promise<LockEnd | null> {
    try {
      return await this.#life.keep(this.#engine.release(key, id))
    } catch (error) {
      if (isPassing(error) && this.#clock.now() < until)
        this.#later(backoffMs(attempt, retryBaseMs, retryMaxMs), () => this.giveBack(key, id, until, attempt + 1))
      return null
    }
  }

  /**
   * For an acquisition whose request had no answer. The engine may carry the
   * request out after the first release, and then nobody would know of the lease.
   * So it is released again, in the background. The pauses grow with the time that has
   * passed: the later a request, the rarer, and an engine that has too much to do gets
   * few calls more. Never rejects.
   */
  async giveBackUnanswered(key: string, id: string, until: number, from = this.#clock.now()): Promise<void> {
    try {
      await this.#life.keep(this.#engine.release(key, id))
    } catch (error) {
      if (!isPassing(error)) return
    }
    const now = this.#clock.now()
    const leftMs = Math.max(until, from + lateMsMax) - now
    const pauseMs = Math.min(leftMs, Math.max(latePauseMsMin, latePauseGrowth * (now - from)))
    if (pauseMs > 0) this.#later(pauseMs, () => this.giveBackUnanswered(key, id, until, from))
  }

  /** As `Lifetime.after`, on the clock of the locks. */
  #later(ms: number, again: () => Promise<unknown>): void {
    const due = (): void => {
      forget()
      detach(again())
    }
    const timer = this.#clock.set(due, ms, 'idle')
    const forget = this.#life.atClose(() => this.#clock.clear(timer))
  }
}
