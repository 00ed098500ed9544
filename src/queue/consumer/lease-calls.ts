/**
 * What a consumer asks of its lease while its messages are handled: calls that
 * are repeated until they succeed, or the lease is over.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { retry } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Coalescer } from '../../std/async/coalescer.ts'
import type { MessagePosition, QueueLease, Tried } from '../contract.ts'
import { isLeaseEndedError } from './lease-renewal.ts'
import type { ConsumerLimits } from '../options.ts'

export interface LeaseCallsOptions {
  readonly lease: QueueLease
  readonly limits: ConsumerLimits
  readonly random: () => number
  /** Aborts when the consumer drains: an engine that is away is not waited for. */
  readonly stop: AbortSignal
  readonly lost: AbortSignal
  /** An answer says that the lease is over. */
  readonly onLost: () => void
  /** Hears of an error that will not pass by itself, once until another one comes or a call succeeds. */
  readonly onError?: (error: HeadraceError) => void
}

/** How long the tries of messages that failed are gathered, in milliseconds: a record costs an engine as much as many messages. */
const recordBatchMs = 50
/** Tries of an acknowledgement while the consumer drains. */
const drainAttemptsMax = 3
/** Longest first pause, and longest pause, after a call to the engine that failed, in milliseconds. */
const firstPauseMsMax = 100
const pauseMsMax = 10_000

/** The pauses between calls to an engine that fails. Those between the tries of a message may be hours, so they only shorten these. */
export function engineBackoff({ retryBaseMs, retryMaxMs, leaseTtlMs }: ConsumerLimits): {
  readonly baseMs: number
  readonly maxMs: number
} {
  return { baseMs: Math.min(retryBaseMs, firstPauseMsMax), maxMs: Math.min(retryMaxMs, leaseTtlMs, pauseMsMax) }
}

export class LeaseCalls {
  readonly #options: LeaseCallsOptions
  /** Done, and not acknowledged yet. */
  #unacknowledged: MessagePosition[] = []
  readonly #acknowledgements = new Coalescer(() => this.#flushAcknowledgements())
  /** What is done has had its tries: a round that was asked for meanwhile makes no more. */
  #hasGivenUp = false
  /** Failed, and not written down yet. */
  #unrecorded: Tried[] = []
  #recording: Promise<boolean> = Promise.resolve(true)
  /** Keeps the records: several may be on their way. */
  readonly #pendingWrites = new Lifetime()
  #reportedCode: string | null = null

  constructor(options: LeaseCallsOptions) {
    this.#options = options
  }

  /** False when the error ends the lease. */
  handleError(error: unknown): boolean {
    if (isLeaseEndedError(error)) {
      this.#options.onLost()
      return false
    }
    const failure = headraceErrorOf(error, 'engine-failed')
    // Dead letters that have no room stay so until a person looks.
    if ((!failure.retryable || failure.code === 'queue-full') && failure.code !== this.#reportedCode) {
      this.#reportedCode = failure.code
      this.#options.onError?.(failure)
    }
    return true
  }

  /** False when the call answers so, when the lease is over, or when the consumer drains and the engine is away: the message comes again. */
  async retry(call: () => Promise<unknown>): Promise<boolean> {
    const { limits, random, stop, lost } = this.#options
    if (lost.aborted) return false
    try {
      const result = await retry(call, {
        shouldRetry: (error) => this.handleError(error) && !stop.aborted,
        signal: lost,
        ...engineBackoff(limits),
        random,
        // A drain ends the pause, and leaves one more try.
        pause: (ms) => pause(ms, stop),
      })
      this.#reportedCode = null
      return result !== false
    } catch {
      return false
    }
  }

  /** The pause after so many failures in a row. It ends when a drain begins, or else when the lease is lost. */
  backOff(failures: number): Promise<void> {
    const { limits, random, stop, lost } = this.#options
    const { baseMs, maxMs } = engineBackoff(limits)
    return pause(backoffMs(failures, baseMs, maxMs, random), stop.aborted ? lost : stop)
  }

  /** Writes down the tries of a message, with those of others that fail at about that time. False as `retry`. */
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

  /** `settled` waits for it, too. */
  track(work: Promise<void>): Promise<void> {
    return this.#pendingWrites.track(work)
  }

  acknowledge(messages: readonly MessagePosition[]): void {
    this.#unacknowledged.push(...messages)
    this.#hasGivenUp = false
    this.#acknowledgements.trigger()
  }

  /** Resolves when all that is done is acknowledged, and all that failed written down, or cannot be. */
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
