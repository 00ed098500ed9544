/**
 * Estimates the Redis server's clock, so that all processes agree on when a value expires, regardless of their own
 * clocks.
 *
 * Every response that contains the server's time is a sample. The recent sample with the shortest round trip is used,
 * and its error is at most half of that round trip. If a new sample is inconsistent with the estimate, the server's
 * clock was adjusted or another server has taken over. The new sample then replaces the estimate.
 */
const sampleTtlMs = 60_000
/**
 * The tolerance for the drift between the local clock and Redis's clock while one time sample is in use
 * (`sampleTtlMs`), and for the rounding of the server's time to whole milliseconds.
 */
const driftMs = 10

export class ServerClock {
  /** The server's time minus `performance.now()`, in milliseconds. */
  #offset: number | null = null
  #roundTripMs = Number.POSITIVE_INFINITY
  #sampledAt = 0

  sample(serverMs: number, sentAt: number, receivedAt: number): void {
    const roundTripMs = receivedAt - sentAt
    const offset = serverMs - (sentAt + receivedAt) / 2
    const isConsistent = this.#offset !== null && Math.abs(offset - this.#offset) <= (roundTripMs + this.#roundTripMs) / 2 + driftMs
    if (isConsistent && roundTripMs > this.#roundTripMs && receivedAt - this.#sampledAt < sampleTtlMs) return
    this.#offset = offset
    this.#roundTripMs = roundTripMs
    this.#sampledAt = receivedAt
  }

  /**
   * Returns the earliest time that the server's clock can show when `performance.now()` equals `at`. Returns null if
   * there is no recent sample.
   */
  earliestAt(at: number): number | null {
    return this.now() === null ? null : at + (this.#offset ?? 0) - this.#roundTripMs / 2
  }

  /** Returns the estimated time on the server. Returns null before the first sample, and when the last sample is too old. */
  now(): number | null {
    const now = performance.now()
    return this.#offset === null || now - this.#sampledAt > 10 * sampleTtlMs ? null : now + this.#offset
  }
}
