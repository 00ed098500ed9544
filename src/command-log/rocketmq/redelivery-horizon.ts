/**
 * Up to which time the queues of one broker have given again what was given before and not acknowledged.
 * Until then home keeps the outcomes that make a repetition harmless.
 *
 * A queue gives its messages from the first one that is not acknowledged. So it is through
 * - up to the time at which a message was stored, when it gives that message;
 * - up to now, when it gives nothing though there was room, and nothing that was given can block it.
 */

/** A broker writes acknowledgements to its disk every 5 seconds, and forgets the later ones when it is killed. */
const unsavedMsMax = 10_000

export interface ReceiveResult {
  readonly startedAt: number
  /** Queues with messages that this reader had not acknowledged at the start. */
  readonly busy: ReadonlySet<number>
  /** By queue: for how long its last message in the answer had been stored, in milliseconds. */
  readonly ages: ReadonlyMap<number, number>
  /** The answer has fewer messages than were asked for. */
  readonly hadCapacity: boolean
}

export class RedeliveryHorizon {
  readonly #blockedMsMax: number
  readonly #horizonByQueue = new Map<number, number>()
  #failedAt: number

  /** `blockedMsMax` is for how long a call whose answer nobody has read may block a queue. */
  constructor(blockedMsMax: number, now: number) {
    this.#blockedMsMax = blockedMsMax
    this.#failedAt = now
  }

  /** Minus infinity while it is not known of each queue. */
  at(queues: readonly number[]): number {
    return Math.min(...queues.map((queue) => this.#horizonByQueue.get(queue) ?? Number.NEGATIVE_INFINITY)) - unsavedMsMax
  }

  /** A call has failed. */
  recordFailure(now: number): void {
    this.#failedAt = now
  }

  recordReceive(queues: readonly number[], { startedAt, busy, ages, hadCapacity }: ReceiveResult): void {
    const isConclusive = hadCapacity && startedAt - this.#failedAt > this.#blockedMsMax
    for (const queue of queues) {
      const age = ages.get(queue)
      if (age !== undefined) this.#horizonByQueue.set(queue, startedAt - Math.max(0, age))
      else if (isConclusive && !busy.has(queue)) this.#horizonByQueue.set(queue, startedAt)
    }
  }
}
