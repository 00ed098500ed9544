/**
 * The one rule that distinguishes a lasting problem from a stall. Balancers remove a node that is
 * not ready, and a database stall affects all nodes at once. A stall of less than two seconds must
 * therefore never make a node unready.
 *
 *   healthy ──a failure, or no response──> failing ──for thresholdMs──> has a reason
 *      ▲────────────────── one success ───────┴───────────────────────────┘
 */
import { detach } from './detach.ts'
import { retry } from './retry.ts'
import type { Lifetime } from './lifetime.ts'
import { HeartbeatAge } from './heartbeat-age.ts'
import { errorMessage } from '../errors/thrown.ts'

/** Covers a stall of two seconds, and the delay until its end is observed. */
const thresholdMsDefault = 2_200
/** At most this much of the time between two observations counts, because this process may have been paused. */
const gapMsMax = 1_000
/** The interval between two observations, in milliseconds. */
export const pollMs = 250
/** While probes succeed, only one in this many observations sends a probe. */
const pollsPerProbe = 2

export class SustainedFailure {
  readonly #thresholdMs: number
  readonly #age = new HeartbeatAge<number>()
  #resets = 0
  /** Null until the problem has lasted. */
  reason: string | null = null

  constructor(thresholdMs = thresholdMsDefault) {
    this.#thresholdMs = thresholdMs
  }

  /** Records that the problem is present now, and returns whether it has lasted. Only the time between two such calls counts. */
  record(reason: string): boolean {
    if (this.#age.observe(this.#resets, performance.now(), gapMsMax) >= this.#thresholdMs) this.reason = reason
    return this.reason !== null
  }

  reset(): void {
    this.#resets += 1
    this.reason = null
  }
}

/** Repeats a probe, one at a time, until its lifetime ends. */
export class HealthProbe {
  readonly #problem = new SustainedFailure()
  readonly #lifetime: Lifetime
  readonly #probe: () => Promise<unknown>
  readonly #noResponseReason: string | null
  /** Identifies the probe whose result is awaited. */
  #running: symbol | null = null
  #failure: { readonly error: unknown } | null = null
  #polls = 0

  /** `noResponseReason` is the reason while a probe gets no response. Pass null if a probe may take long, so that only failures count. */
  constructor(lifetime: Lifetime, probe: () => Promise<unknown>, noResponseReason: string | null) {
    this.#lifetime = lifetime
    this.#probe = probe
    this.#noResponseReason = noResponseReason
    lifetime.every(pollMs, 'idle', () => this.#poll())
  }

  /** Describes the problem once it has lasted. Null otherwise. */
  get reason(): string | null {
    return this.#problem.reason
  }

  /** The error of the last probe, if that probe failed. */
  get error(): unknown {
    return this.#failure?.error
  }

  /** Ends the problem. Also call this when real work shows what a probe would show. */
  markHealthy(): void {
    this.#failure = null
    this.#problem.reset()
  }

  /**
   * Probes at once, and again after short pauses while `shouldRetry` accepts the error. Never rejects.
   * The result of a probe that is still running is ignored.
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
      // `passes` has recorded the failure.
    }
    if (this.#running === run) this.#running = null
  }

  #poll(): void {
    this.#polls += 1
    // The lifetime does not track the probe, so that closing never waits for a silent server.
    if (this.#running === null && (this.#failure !== null || this.#polls % pollsPerProbe === 0)) detach(this.probeNow())
    const reason = this.#failure !== null ? errorMessage(this.#failure.error) : this.#running !== null ? this.#noResponseReason : null
    if (reason !== null) this.#problem.record(reason)
  }
}
