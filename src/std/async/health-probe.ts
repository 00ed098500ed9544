/**
 * Decides whether a failure is a sustained problem or only a short stall. Load balancers remove a node that is not
 * ready, and a database stall affects all nodes at once. A stall of less than two seconds must therefore never make a
 * node unready.
 *
 *   healthy ──a failure, or no response──> failing ──for thresholdMs──> `reason` is set
 *      ▲────────────────── one success ───────┴───────────────────────────┘
 */
import { detach } from './detach.ts'
import { retry } from './retry.ts'
import type { Lifetime } from './lifetime.ts'
import { HeartbeatAge } from './heartbeat-age.ts'
import { errorMessage } from '../errors/thrown-values.ts'

/** Covers a stall of two seconds, plus the delay until the end of the stall is observed. */
const thresholdMsDefault = 2_200
/** The gap between two checks counts as at most this long, because this process may have been paused. */
const gapMsMax = 1_000
export const pollMs = 250
/** While probes succeed, a probe is sent only once in this many polls. */
const pollsPerProbe = 2

export class SustainedFailure {
  readonly #thresholdMs: number
  readonly #age = new HeartbeatAge<number>()
  #resets = 0
  /** The description of the problem. Null until the problem has lasted for `thresholdMs`. */
  reason: string | null = null

  constructor(thresholdMs = thresholdMsDefault) {
    this.#thresholdMs = thresholdMs
  }

  /** Records that the problem is present now, and returns true if it has lasted for `thresholdMs`. */
  record(reason: string): boolean {
    if (this.#age.observe(this.#resets, performance.now(), gapMsMax) >= this.#thresholdMs) this.reason = reason
    return this.reason !== null
  }

  reset(): void {
    this.#resets += 1
    this.reason = null
  }
}

/** Runs a health probe periodically, one probe at a time, until the lifetime ends. */
export class HealthProbe {
  readonly #problem = new SustainedFailure()
  readonly #lifetime: Lifetime
  readonly #probe: () => Promise<unknown>
  readonly #noResponseReason: string | null
  /** Identifies the probe in flight. The results of older probes are ignored. */
  #running: symbol | null = null
  #failure: { readonly error: unknown } | null = null
  #polls = 0

  /**
   * `noResponseReason` is reported when a probe gets no response. With null, a probe may take long, and only failed
   * probes count.
   */
  constructor(lifetime: Lifetime, probe: () => Promise<unknown>, noResponseReason: string | null) {
    this.#lifetime = lifetime
    this.#probe = probe
    this.#noResponseReason = noResponseReason
    lifetime.every(pollMs, 'idle', () => this.#poll())
  }

  get reason(): string | null {
    return this.#problem.reason
  }

  /** The error of the last probe, if that probe failed. */
  get error(): unknown {
    return this.#failure?.error
  }

  /** Clears the current problem. Also call this when a real operation succeeds and so proves what a successful probe would prove. */
  markHealthy(): void {
    this.#failure = null
    this.#problem.reset()
  }

  /**
   * Probes immediately, and retries after short pauses while `shouldRetry` returns true for the error. The result of an
   * earlier probe that is still in flight is ignored. Never rejects.
   */
  async probeNow(shouldRetry: (error: unknown) => boolean = () => false): Promise<void> {
    if (this.#lifetime.isClosed) return
    const run = Symbol()
    this.#running = run
    const recordFailure = (error: unknown): boolean => {
      if (this.#running === run) this.#failure = { error }
      return this.#running === run && shouldRetry(error)
    }
    try {
      await retry(this.#probe, { shouldRetry: recordFailure, signal: this.#lifetime.signal, baseMs: 5, maxMs: 100 })
      if (this.#running === run) this.markHealthy()
    } catch {
      // `recordFailure` has already recorded the error.
    }
    if (this.#running === run) this.#running = null
  }

  #poll(): void {
    this.#polls += 1
    // The probe is not tracked as pending work, so that closing never waits for an unresponsive server.
    if (this.#running === null && (this.#failure !== null || this.#polls % pollsPerProbe === 0)) detach(this.probeNow())
    const reason = this.#failure !== null ? errorMessage(this.#failure.error) : this.#running !== null ? this.#noResponseReason : null
    if (reason !== null) this.#problem.record(reason)
  }
}
