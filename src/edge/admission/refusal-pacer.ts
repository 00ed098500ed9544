/**
 * Slows down callers that resend refused requests at once. A refusal costs about as much as a command, while a response
 * that is held back costs only memory. So beyond `refusalsPerSecond`, each refusal waits for its turn, as in a leaky
 * bucket. Pausing the socket instead would also delay the next caller behind a proxy.
 */

const refusalsPerSecond = 500
/** This many refusals at once are sent without a delay. */
const burst = 1_000
const delayMsMax = 1_000

const gapMs = 1_000 / refusalsPerSecond

export class RefusalPacer {
  /** The time at which the bucket will be empty, on the monotonic clock. */
  #emptyAt = 0

  /** Records a refusal, and returns how long to hold its response back, in milliseconds. */
  delayMs(now: number): number {
    const burstEndsAt = now + burst * gapMs
    this.#emptyAt = Math.min(Math.max(this.#emptyAt, now) + gapMs, burstEndsAt + delayMsMax)
    return Math.max(0, this.#emptyAt - burstEndsAt)
  }
}
