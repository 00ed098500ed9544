/**
 * Makes the engine calls that a consumer needs while it handles the messages of a lease, such as acknowledgements. Each
 * call is retried until it succeeds or the lease ends.
 */
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { type HeadraceError, headraceErrorOf } from '../../../std/errors/errors.ts'
import { retry } from '../../../std/async/retry.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { Coalescer } from '../../../std/async/coalescer.ts'
import type { MessagePosition, QueueLease, Tried } from '../contract.ts'
import { isLeaseEndedError } from './lease-renewal.ts'
import type { ConsumerLimits } from '../options.ts'

export interface LeaseCallsOptions {
  readonly lease: QueueLease
  readonly limits: ConsumerLimits
  readonly random: () => number
  /** Aborts when the consumer begins to drain. From then on, calls do not wait for an unavailable engine to recover. */
  readonly stop: AbortSignal
  readonly lost: AbortSignal
  /** Called when the engine's response shows that the lease has ended. */
  readonly onLost: () => void
  /**
   * Called with an error that will not clear without intervention. The same error code is reported only once, until a
   * different error is reported or a call succeeds.
   */
  readonly onError?: (error: HeadraceError) => void
}

/** Attempt counts are collected for this long, because one `record` call costs the engine as much as many messages do. */
const recordBatchMs = 50
const drainAttemptsMax = 3
/** The upper limits of the backoff after a failed engine call. */
const firstPauseMsMax = 100
const pauseMsMax = 10_000

/** The retry delays of messages may be hours long, so they can only shorten this backoff, never lengthen it. */
export function engineBackoff({ retryBaseMs, retryMaxMs, leaseTtlMs }: ConsumerLimits): {
  readonly baseMs: number
  readonly maxMs: number
} {
  return { baseMs: Math.min(retryBaseMs, firstPauseMsMax), maxMs: Math.min(retryMaxMs, leaseTtlMs, pauseMsMax) }
}

export class LeaseCalls {
  readonly #options: LeaseCallsOptions
  #unacknowledged: MessagePosition[] = []
  readonly #acknowledgements = new Coalescer(() => this.#flushAcknowledgements())
  /**
   * True if the retries for the pending acknowledgements are exhausted. A flush that was triggered during those retries
   * then makes no further attempts.
   */
  #hasGivenUp = false
  #unrecorded: Tried[] = []
  #recording: Promise<boolean> = Promise.resolve(true)
  /** Several writes may be in flight at once. `settled` waits for all of them. */
  readonly #pendingWrites = new Lifetime()
  #reportedCode: string | null = null

  constructor(options: LeaseCallsOptions) {
    this.#options = options
  }

  /** Returns false if the error means that the lease has ended. */
  handleError(error: unknown): boolean {
    if (isLeaseEndedError(error)) {
      this.#options.onLost()
      return false
    }
    const failure = headraceErrorOf(error, 'engine-failed')
    // Also report 'queue-full', although it is retryable. It means that there is no room for more dead letters, which lasts until
    // an operator intervenes.
    if ((!failure.retryable || failure.code === 'queue-full') && failure.code !== this.#reportedCode) {
      this.#reportedCode = failure.code
      this.#options.onError?.(failure)
    }
    return true
  }

  /**
   * Returns false if the call returns false, if the lease has ended, or if the engine is unavailable while the consumer
   * is draining. In these cases, the message will be redelivered.
   */
  async retry(call: () => Promise<unknown>): Promise<boolean> {
    const { limits, random, stop, lost } = this.#options
    if (lost.aborted) return false
    try {
      const result = await retry(call, {
        shouldRetry: (error) => this.handleError(error) && !stop.aborted,
        signal: lost,
        ...engineBackoff(limits),
        random,
        // If the consumer begins to drain, the backoff ends early and one last attempt is made.
        pause: (ms) => pause(ms, stop),
      })
      this.#reportedCode = null
      return result !== false
    } catch {
      return false
    }
  }

  /** The wait ends early when the consumer begins to drain or, if it is already draining, when the lease is lost. */
  backOff(failures: number): Promise<void> {
    const { limits, random, stop, lost } = this.#options
    const { baseMs, maxMs } = engineBackoff(limits)
    return pause(backoffMs(failures, baseMs, maxMs, random), stop.aborted ? lost : stop)
  }

  /**
   * Records the attempt counts of a message, together with other messages that fail at about the same time. Returns
   * false in the same cases as `retry`.
   */
  record(failure: Tried): Promise<boolean> {
    this.#unrecorded.push(failure)
    if (this.#unrecorded.length === 1) this.#recording = this.#pendingWrites.track(this.#flushRecords())
    return this.#recording
  }

  async #flushRecords(): Promise<boolean> {
    const { lease, limits, stop } = this.#options
    await pause(Math.min(recordBatchMs, limits.retryBaseMs), stop)
    const failed = this.#unrecorded
    this.#unrecorded = []
    return this.retry(() => lease.record(failed))
  }

  track(work: Promise<void>): Promise<void> {
    return this.#pendingWrites.track(work)
  }

  acknowledge(messages: readonly MessagePosition[]): void {
    this.#unacknowledged.push(...messages)
    this.#hasGivenUp = false
    this.#acknowledgements.trigger()
  }

  /** Resolves when the messages that were handled so far are acknowledged, or their acknowledgement is abandoned. */
  flush(): Promise<void> {
    return this.#acknowledgements.run()
  }

  /** Resolves when all acknowledgements and attempt counts are written, or those writes have been abandoned. */
  async settled(): Promise<void> {
    await Promise.all([this.#acknowledgements.settled(), this.#pendingWrites.settled()])
  }

  async #flushAcknowledgements(): Promise<void> {
    const { lease, stop, lost } = this.#options
    for (let failures = 0; this.#unacknowledged.length > 0 && !lost.aborted && !this.#hasGivenUp; failures++) {
      const done = this.#unacknowledged
      this.#unacknowledged = []
      try {
        await lease.acknowledge(done)
        this.#reportedCode = null
        return
      } catch (error) {
        this.#unacknowledged = [...done, ...this.#unacknowledged]
        this.#hasGivenUp = !this.handleError(error) || (stop.aborted && failures >= drainAttemptsMax)
        if (this.#hasGivenUp) return
        await this.backOff(failures)
      }
    }
  }
}
