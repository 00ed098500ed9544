/**
 * Limits how many refused requests a client may retry. On an overloaded node, every retry displaces a new request, and
 * too many retries keep the node overloaded.
 *
 * Each call deposits a fraction of a retry into a reserve, and each retry withdraws a whole one. The reserve also
 * refills slowly over time, for clients that make few calls. Finagle's RetryBudget and gRPC's retry throttling
 * (proposal A6) work the same way.
 */

export const reserveMax = 100
export const refillPerSecond = 10

export class RetryBudget {
  readonly #share: number
  #reserve = reserveMax
  #refilledAt: number

  /** `share` is the fraction of a retry that each call deposits, such as 0.2. `Infinity` allows every retry. */
  constructor(share: number, now: number) {
    this.#share = share
    this.#refilledAt = now
  }

  deposit(): void {
    this.#reserve = Math.min(reserveMax, this.#reserve + this.#share)
  }

  /** Returns false if the reserve is too low, in which case the request must not be retried. */
  tryWithdraw(now: number): boolean {
    this.#reserve = Math.min(reserveMax, this.#reserve + ((now - this.#refilledAt) / 1_000) * refillPerSecond)
    this.#refilledAt = now
    if (this.#share === Number.POSITIVE_INFINITY) return true
    if (this.#reserve < 1) return false
    this.#reserve -= 1
    return true
  }
}
