/** The clock of a test app, which a test can move forward. */
import { pause } from '../../std/async/backoff.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { checkBounds } from '../../std/options/bounds.ts'

const advanceTable = { ms: { default: Number.NaN, min: 0, max: 200 * 365 * 86_400_000, fractions: true } }
/** The owner is polled at each turn of the event loop this many times, and then once per millisecond. */
const quickPollsMax = 50

export class TestClock {
  readonly #base: () => number
  readonly #lock = new Semaphore(1)
  #offsetMs = 0
  /** The base time during `advance`. It is frozen, so that the duration of the work does not shift later due times. */
  #frozenAt: number | null = null
  #idleUntil: () => number | null = () => null

  constructor(base: () => number) {
    this.#base = base
  }

  readonly now = (): number => (this.#frozenAt ?? this.#base()) + this.#offsetMs

  /** Sets the function that returns the next time at which the owner has work, or null while the owner is working. */
  follow(idleUntil: () => number | null): void {
    this.#idleUntil = idleUntil
  }

  async advance(ms: number): Promise<void> {
    checkBounds(advanceTable, { ms })
    await this.#lock.acquire()
    const frozenAt = this.#base()
    this.#frozenAt = frozenAt
    try {
      const target = this.now() + ms
      for (let next = await this.#idle(); this.now() < target; next = await this.#idle())
        this.#offsetMs += Math.max(0, Math.min(next, target) - this.now())
    } finally {
      this.#offsetMs -= this.#base() - frozenAt
      this.#frozenAt = null
      this.#lock.release()
    }
  }

  async #idle(): Promise<number> {
    for (let polls = 0; ; polls++) {
      const next = this.#idleUntil()
      if (next !== null) return next
      await (polls < quickPollsMax ? new Promise(setImmediate) : pause(1))
    }
  }
}
