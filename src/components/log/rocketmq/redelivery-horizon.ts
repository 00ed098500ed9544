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

/**
 * A safety margin for acknowledgements that the broker has not persisted. A broker writes acknowledgements to disk
 * every 5 seconds, and loses the newer acknowledgements if it is killed.
 */
const unsavedMsMax = 10_000

export interface ReceiveResult {
  readonly startedAt: number
  /** The broker's queues in which this log reader still had unacknowledged messages when its request for more messages started. */
  readonly busy: ReadonlySet<number>
  /** For each queue, the age of its last message in the response: the time since the broker stored that message, in milliseconds. */
  readonly ages: ReadonlyMap<number, number>
  /** True if the response contains fewer messages than were requested. */
  readonly hadCapacity: boolean
}

export class RedeliveryHorizon {
  readonly #blockedMsMax: number
  readonly #horizonByQueue = new Map<number, number>()
  #failedAt: number

  /**
   * If the response to a receive request is lost, the RocketMQ queue delivers no further messages for a while.
   * `blockedMsMax` is the upper bound for that time.
   */
  constructor(blockedMsMax: number, now: number) {
    this.#blockedMsMax = blockedMsMax
    this.#failedAt = now
  }

  /**
   * Returns the time up to which all given queues have completed their redeliveries, or negative infinity while that
   * time is unknown for any queue.
   */
  at(queues: readonly number[]): number {
    return Math.min(...queues.map((queue) => this.#horizonByQueue.get(queue) ?? Number.NEGATIVE_INFINITY)) - unsavedMsMax
  }

  /** Records that a request to the broker has failed. */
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
