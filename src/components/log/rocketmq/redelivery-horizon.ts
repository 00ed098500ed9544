/**
 * Tracks the *redelivery horizon* of one broker: the time up to which its queues have redelivered all messages that
 * were delivered earlier and not acknowledged. Home must retain a command's outcome until the horizon has passed it,
 * because the outcome makes a redelivery harmless.
 *
 * A queue delivers its messages in order, starting at the first unacknowledged message. So the horizon of a queue
 * advances in two cases:
 * - If the queue delivers a message, the horizon becomes the time at which that message was stored.
 * - If the queue delivers nothing, although the response was not full and no earlier delivery can be blocking the
 *   queue, the horizon becomes the current time.
 */

/** A broker writes acknowledgements to disk every 5 seconds, and loses the newer ones if it is killed. */
const unsavedMsMax = 10_000

export interface ReceiveResult {
  readonly startedAt: number
  /** The queues in which this reader still had unacknowledged messages when the request started. */
  readonly busy: ReadonlySet<number>
  /** For each queue, the milliseconds since the broker stored the last message of the response. */
  readonly ages: ReadonlyMap<number, number>
  /** True if the response contains fewer messages than were requested. */
  readonly hadCapacity: boolean
}

export class RedeliveryHorizon {
  readonly #blockedMsMax: number
  readonly #horizonByQueue = new Map<number, number>()
  #failedAt: number

  /** After a response is lost, a queue delivers no further messages for up to `blockedMsMax`. */
  constructor(blockedMsMax: number, now: number) {
    this.#blockedMsMax = blockedMsMax
    this.#failedAt = now
  }

  /** Returns the horizon of all given queues, or negative infinity while it is unknown for any queue. */
  at(queues: readonly number[]): number {
    return Math.min(...queues.map((queue) => this.#horizonByQueue.get(queue) ?? Number.NEGATIVE_INFINITY)) - unsavedMsMax
  }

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
