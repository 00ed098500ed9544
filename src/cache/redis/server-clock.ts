/**
 * The clock of the server as seen from here, so that all processes agree on when
 * a value is over, whatever their own clocks say. Every answer that carries the
 * server's time is a sample; the one with the shortest round trip of late counts,
 * and is off by at most half of it. One that it cannot explain says that the clock
 * was set, or that another server has taken the place.
 */
const sampleTtlMs = 60_000
/** What two clocks drift apart in that time, and what is lost where whole milliseconds are told. */
const driftMs = 10

export class ServerClock {
  /** Server milliseconds minus `performance.now()`. */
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

  /** What the server's clock shows at the earliest when ours (`performance.now()`) shows this; null as for `now`. */
  earliestAt(at: number): number | null {
    return this.now() === null ? null : at + (this.#offset ?? 0) - this.#roundTripMs / 2
  }

  /** Null before the first sample, and when the last one is too old. */
  now(): number | null {
    const now = performance.now()
    return this.#offset === null || now - this.#sampledAt > 10 * sampleTtlMs ? null : now + this.#offset
  }
}
