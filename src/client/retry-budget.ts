/**
 * How many refused requests a client may send again. While a node is overloaded,
 * every request that comes again takes the place of a new one, and too many of
 * them keep it overloaded. So each call pays a share of a retry into a reserve,
 * and each retry takes a whole one out; the reserve also fills slowly by itself,
 * for clients that call rarely. (As in Finagle's RetryBudget, and gRPC's retry
 * throttling, proposal A6.)
 */

/** Most retries that are saved up. */
export const reserveMax = 100
/** Retries that are paid in by time alone. */
export const refillPerSecond = 10

export class RetryBudget {
  readonly #share: number
  #reserve = reserveMax
  #refilledAt: number

  /** `share` of each call is paid in, such as 0.2. Infinity refuses no retry. */
  constructor(share: number, now: number) {
    this.#share = share
    this.#refilledAt = now
  }

  /** A call begins. */
  deposit(): void {
    this.#reserve = Math.min(reserveMax, this.#reserve + this.#share)
  }

  /** Whether a request may be sent again. */
  tryWithdraw(now: number): boolean {
    this.#reserve = Math.min(reserveMax, this.#reserve + ((now - this.#refilledAt) / 1_000) * refillPerSecond)
    this.#refilledAt = now
    if (this.#share === Number.POSITIVE_INFINITY) return true
    if (this.#reserve < 1) return false
    this.#reserve -= 1
    return true
  }
}
