/**
 * Retries the release of a lock until the engine confirms the release, the lease expires, or the locks are closed.
 * `close()` waits for a release that is in flight.
 */
import { backoffMs } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { isRetryable } from '../../std/async/retry.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import type { LockClock } from './clock.ts'
import type { LockEnd, LockEngine } from './contract.ts'

const retryBaseMs = 20
const retryMaxMs = 1_000
/** The longest time that a request is assumed to stay in flight after its caller has given up. */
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
   * Returns the result of the first attempt, or null if it failed. A transient failure is retried in the background, up
   * to the time `until`. Never rejects.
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
   * Releases an acquisition whose request got no response. The engine may execute that request after the first release,
   * which would leave an orphaned lease. So the release is repeated in the background. The delays grow with the elapsed
   * time, because very late requests are rare and an overloaded engine should receive few extra calls. Never rejects.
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

  /** Like `Lifetime.after`, but uses the `LockClock` for the timer. */
  #schedule(ms: number, retry: () => Promise<unknown>): void {
    const onDue = (): void => {
      removeCloseListener()
      detach(retry())
    }
    const timer = this.#clock.set(onDue, ms, 'idle')
    const removeCloseListener = this.#lifetime.onClose(() => this.#clock.clear(timer))
  }
}
