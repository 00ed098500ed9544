/**
 * The one rule that distinguishes a lasting problem from a stall. Balancers remove a node that is
 * not ready, and a database stall affects all nodes at once. A stall of less than two seconds must
 * therefore never make a node unready.
 *
 *   healthy ──a failure, or no response──> failing ──for lastingMs──> has a reason
 *      ▲────────────────── one success ───────┴───────────────────────────┘
 */
import { detach } from './detach.ts'
import { insist } from './retry.ts'
import type { Lifetime } from './lifetime.ts'
import { Silence } from './heartbeat-age.ts'
import { errorMessage } from '../errors/thrown.ts'

/** Covers a stall of two seconds, and the delay until its end is observed. */
const lastingMsDefault = 2_200
/** At most this much of the time between two observations counts, because this process may have been paused. */
const gapMsMax = 1_000
/** The interval between two observations, in milliseconds. */
export const lookMs = 250
/** While probes succeed, only one in this many observations sends a probe. */
const looksPerProbe = 2

export class Trouble {
  readonly #lastingMs: number
  readonly #silence = new Silence<number>()
  #ends = 0
  /** Null until the problem has lasted. */
  reason: string | null = null

  constructor(lastingMs = lastingMsDefault) {
    this.#lastingMs = lastingMs
  }

  /** Records that the problem is present now, and returns whether it has lasted. Only the time between two such calls counts. */
  seen(reason: string): boolean {
    if (this.#silence.look(this.#ends, performance.now(), gapMsMax) >= this.#lastingMs) this.reason = reason
    return this.reason !== null
  }

  over(): void {
    this.#ends += 1
    this.reason = null
  }
}

/** Repeats a probe, one at a time, until its lifetime ends. */
export class Checkup {
  readonly #trouble = new Trouble()
  readonly #life: Lifetime
  readonly #probe: () => Promise<unknown>
  readonly #silent: string | null
  /** Identifies the probe whose result is awaited. */
  #running: symbol | null = null
  #failure: { readonly error: unknown } | null = null
  #looks = 0

  /** `silent` is the reason while a probe gets no response. Pass null if a probe may take long, so that only failures count. */
  constructor(life: Lifetime, probe: () => Promise<unknown>, silent: string | null) {
    this.#life = life
    this.#probe = probe
    this.#silent = silent
    life.every(lookMs, 'idle', () => this.#look())
  }

  /** Describes the problem once it has lasted. Null otherwise. */
  get reason(): string | null {
    return this.#trouble.reason
  }

  /** The error of the last probe, if that probe failed. */
  get error(): unknown {
    return this.#failure?.error
  }

  /** Ends the problem. Also call this when real work shows what a probe would show. */
  passed(): void {
    this.#failure = null
    this.#trouble.over()
  }

  /**
   * Probes at once, and again after short pauses while `shouldRetry` accepts the error. Never rejects.
   * The result of a probe that is still running is ignored.
   */
  async probeNow(shouldRetry: (error: unknown) => boolean = () => false): Promise<void> {
    if (this.#life.isOver) return
    const run = Symbol()
    this.#running = run
    const passes = (error: unknown): boolean => {
      if (this.#running === run) this.#failure = { error }
      return this.#running === run && shouldRetry(error)
    }
    try {
      await insist(this.#probe, { passes, signal: this.#life.signal, baseMs: 5, maxMs: 100 })
      if (this.#running === run) this.passed()
    } catch {
      // `passes` has recorded the failure.
    }
    if (this.#running === run) this.#running = null
  }

  #look(): void {
    this.#looks += 1
    // The lifetime does not track the probe, so that closing never waits for a silent server.
    if (this.#running === null && (this.#failure !== null || this.#looks % looksPerProbe === 0)) detach(this.probeNow())
    const reason = this.#failure !== null ? errorMessage(this.#failure.error) : this.#running !== null ? this.#silent : null
    if (reason !== null) this.#trouble.seen(reason)
  }
}
