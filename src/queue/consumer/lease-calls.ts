/**
 * What a consumer asks of its lease while its messages are handled: calls that
 * are repeated until they succeed, or the lease is over.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { insist } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Rounds } from '../../std/async/coalescer.ts'
import type { MessagePosition, QueueLease, Tried } from '../contract.ts'
import { endsLease } from './lease-renewal.ts'
import type { ConsumerLimits } from '../options.ts'

export interface LeaseCallsOptions {
  readonly lease: QueueLease
  readonly limits: ConsumerLimits
  readonly random: () => number
  /** Aborts when the consumer drains: an engine that is away is not waited for. */
  readonly stop: AbortSignal
  readonly lost: AbortSignal
  /** An answer says that the lease is over. */
  readonly lose: () => void
  /** Hears of an error that will not pass by itself, once until another one comes or a call succeeds. */
  readonly onError?: (error: HeadraceError) => void
}

/** How long the tries of messages that failed are gathered, in milliseconds: a record costs an engine as much as many messages. */
const gatherMs = 50
/** Tries of an acknowledgement while the consumer drains. */
const lastTriesMax = 3
/** Longest first pause, and longest pause, after a call to the engine that failed, in milliseconds. */
const firstPauseMsMax = 100
const pauseMsMax = 10_000

/** The pauses between calls to an engine that fails. Those between the tries of a message may be hours, so they only shorten these. */
export function enginePauses({ retryBaseMs, retryMaxMs, leaseTtlMs }: ConsumerLimits): { readonly baseMs: number; readonly maxMs: number } {
  return { baseMs: Math.min(retryBaseMs, firstPauseMsMax), maxMs: Math.min(retryMaxMs, leaseTtlMs, pauseMsMax) }
}

export class LeaseCalls {
  readonly #options: LeaseCallsOptions
  /** Done, and not acknowledged yet. */
  #done: MessagePosition[] = []
  readonly #acknowledgements = new Rounds(() => this.#acknowledge())
  /** What is done has had its tries: a round that was asked for meanwhile makes no more. */
  #hasGivenUp = false
  /** Failed, and not written down yet. */
  #failed: Tried[] = []
  #recording: Promise<boolean> = Promise.resolve(true)
  /** Keeps the records: several may be on their way. */
  readonly #records = new Lifetime()
  #toldCode: string | null = null

  constructor(options: LeaseCallsOptions) {
    this.#options = options
  }

  /** False when the error ends the lease. */
  goesOn(error: unknown): boolean {
    if (endsLease(error)) {
      this.#options.lose()
      return false
    }
    const why = headraceErrorOf(error, 'engine-failed')
    // Dead letters that have no room stay so until a person looks.
    if ((!why.retryable || why.code === 'queue-full') && why.code !== this.#toldCode) {
      this.#toldCode = why.code
      this.#options.onError?.(why)
    }
    return true
  }

  /** False when the call answers so, when the lease is over, or when the consumer drains and the engine is away: the message comes again. */
  async insist(call: () => Promise<unknown>): Promise<boolean> {
    const { limits, random, stop, lost } = this.#options
    if (lost.aborted) return false
    try {
      const answer = await insist(call, {
        passes: (error) => this.goesOn(error) && !stop.aborted,
        signal: lost,
        ...enginePauses(limits),
        random,
        // A drain ends the pause, and leaves one more try.
        pause: (ms) => pause(ms, stop),
      })
      this.#toldCode = null
      return answer !== false
    } catch {
      return false
    }
  }

  /** The pause after so many failures in a row. It ends when a drain begins, or else when the lease is lost. */
  rest(failures: number): Promise<void> {
    const { limits, random, stop, lost } = this.#options
    const { baseMs, maxMs } = enginePauses(limits)
    return pause(backoffMs(failures, baseMs, maxMs, random), stop.aborted ? lost : stop)
  }

  /** Writes down the tries of a message, with those of others that fail at about that time. False as `insist`. */
  record(tried: Tried): Promise<boolean> {
    this.#failed.push(tried)
    if (this.#failed.length === 1) this.#recording = this.#records.keep(this.#record())
    return this.#recording
  }

  async #record(): Promise<boolean> {
    const { lease, limits, stop } = this.#options
    await pause(Math.min(gatherMs, limits.retryBaseMs), stop)
    const failed = this.#failed
    this.#failed = []
    return this.insist(() => lease.record(failed))
  }

  /** `settled` waits for it, too. */
  keep(work: Promise<void>): Promise<void> {
    return this.#records.keep(work)
  }

  acknowledge(messages: readonly MessagePosition[]): void {
    this.#done.push(...messages)
    this.#hasGivenUp = false
    this.#acknowledgements.ask()
  }

  /** Resolves when all that is done is acknowledged, and all that failed written down, or cannot be. */
  async settled(): Promise<void> {
    await Promise.all([this.#acknowledgements.settled(), this.#records.settled()])
  }

  async #acknowledge(): Promise<void> {
    const { lease, stop, lost } = this.#options
    for (let failures = 0; this.#done.length > 0 && !lost.aborted && !this.#hasGivenUp; failures++) {
      const done = this.#done
      this.#done = []
      try {
        await lease.acknowledge(done)
        this.#toldCode = null
        return
      } catch (error) {
        this.#done = [...done, ...this.#done]
        this.#hasGivenUp = !this.goesOn(error) || (stop.aborted && failures >= lastTriesMax)
        if (this.#hasGivenUp) return
        await this.rest(failures)
      }
    }
  }
}
