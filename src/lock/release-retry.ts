/**
 * Tells the engine that an acquisition is over, until it has heard it, the lease has
 * run out by itself, or the locks are closed. `close()` waits for a call that is on its way.
 */
import { backoffMs } from '../std/async/backoff.ts'
import { detach } from '../std/async/detach.ts'
import { isRetryable } from '../std/async/retry.ts'
import type { Lifetime } from '../std/async/lifetime.ts'
import type { LockClock } from './clock.ts'
import type { LockEnd, LockEngine } from './contract.ts'

const retryBaseMs = 20
const retryMaxMs = 1_000
/** How long a request is expected to be on its way at most, in milliseconds, after its caller has given up. */
const lateMsMax = 60_000
const latePauseMsMin = 100
const latePauseGrowth = 3

export class ReleaseRetrier {
  readonly #engine: LockEngine
  readonly #clock: LockClock
  readonly #lifetime: Lifetime

  constructor(engine: LockEngine, clock: LockClock, lifetime: Lifetime) {
    this.#engine = engine
    this.#clock = clock
    this.#lifetime = lifetime
  }

  /**
   * Tries once and answers what the engine said; null when it did not answer.
   * Then it goes on in the background, until `until` at most. Never rejects.
   */
  async release(key: string, id: string, until: number, attempt = 0): Promise<LockEnd | null> {
    try {
      return await this.#lifetime.track(this.#engine.release(key, id))
    } catch (error) {
      if (isRetryable(error) && this.#clock.now() < until)
        this.#schedule(backoffMs(attempt, retryBaseMs, retryMaxMs), () => this.release(key, id, until, attempt + 1))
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
  async releaseUnconfirmed(key: string, id: string, until: number, from = this.#clock.now()): Promise<void> {
    try {
      await this.#lifetime.track(this.#engine.release(key, id))
    } catch (error) {
      if (!isRetryable(error)) return
    }
    const now = this.#clock.now()
    const leftMs = Math.max(until, from + lateMsMax) - now
    const pauseMs = Math.min(leftMs, Math.max(latePauseMsMin, latePauseGrowth * (now - from)))
    if (pauseMs > 0) this.#schedule(pauseMs, () => this.releaseUnconfirmed(key, id, until, from))
  }

  /** As `Lifetime.after`, on the clock of the locks. */
  #schedule(ms: number, retry: () => Promise<unknown>): void {
    const onDue = (): void => {
      removeCloseListener()
      detach(retry())
    }
    const timer = this.#clock.set(onDue, ms, 'idle')
    const removeCloseListener = this.#lifetime.onClose(() => this.#clock.clear(timer))
  }
}
