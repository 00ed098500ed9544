/**
 * Tells a trouble that lasts from a stall. Balancers take a node out that is not
 * ready, and a stall of a database meets all nodes at once: so none shorter than
 * two seconds may show.
 *
 *   well ──a failure, or no answer──> troubled ──for lastingMsMin──> has a reason
 *     ▲────────────────── one success ───┴────────────────────────────────┘
 */
import { detach } from './detach.ts'
import type { Lifetime } from './lifetime.ts'
import { Silence } from './heartbeat-age.ts'
import { errorMessage } from '../errors/thrown.ts'

/** A trouble lasts after so many milliseconds: a stall of two seconds, and the pause until its end is seen. */
const lastingMsMin = 2_200
/** How much of the time between two looks counts, in milliseconds: this process may have stood still. */
const gapMsMax = 1_000
/** Between two looks, in milliseconds. */
export const lookMs = 250
/** While all is well, a checkup asks at one of so many looks. */
const looksPerQuestion = 2

export class Trouble {
  readonly #silence = new Silence<number>()
  #ends = 0
  /** Null until it has lasted. */
  reason: string | null = null

  /** It is there now. Only time between two such calls counts. */
  seen(why: string): void {
    if (this.#silence.look(this.#ends, performance.now(), gapMsMax) >= lastingMsMin) this.reason = why
  }

  over(): void {
    this.#ends += 1
    this.reason = null
  }
}

/** Asks one question again and again, one at a time, until its lifetime ends. */
export class Checkup {
  readonly #trouble = new Trouble()
  readonly #ask: () => Promise<unknown>
  readonly #silent: string | null
  #isAsking = false
  /** Why the last question failed. */
  #failure: string | null = null
  #looks = 0

  /** `silent` is the reason while no answer comes; null where a question may rightly take long, so that only a failure begins a trouble. */
  constructor(life: Lifetime, ask: () => Promise<unknown>, silent: string | null) {
    this.#ask = ask
    this.#silent = silent
    life.every(lookMs, 'idle', () => this.#look())
  }

  /** Why no question has succeeded for long; else null. */
  get reason(): string | null {
    return this.#trouble.reason
  }

  /** What it asks about was seen to work in another way. */
  passed(): void {
    this.#failure = null
    this.#trouble.over()
  }

  #look(): void {
    this.#looks += 1
    // Not kept by the lifetime: no close waits for a server that is silent.
    if (!this.#isAsking && (this.#failure !== null || this.#looks % looksPerQuestion === 0)) detach(this.#question())
    const why = this.#failure ?? (this.#isAsking ? this.#silent : null)
    if (why !== null) this.#trouble.seen(why)
  }

  async #question(): Promise<void> {
    this.#isAsking = true
    try {
      await Promise.resolve().then(this.#ask)
      this.passed()
    } catch (error) {
      this.#failure = errorMessage(error)
    } finally {
      this.#isAsking = false
    }
  }
}
