/**
 * For how long a sign of life that another process writes has not changed.
 *
 * Only the monotonic clock of this process is read, so no two clocks are compared.
 * The silence begins when a sign is first seen, however old that sign is.
 */
export class HeartbeatAge<Heartbeat extends string | number | null> {
  #heartbeat: Heartbeat | undefined
  #observedAt = 0
  #ageMs = 0

  /**
   * Notes the sign as it is at `now`, and returns the silence in milliseconds.
   *
   * At most `gapMsMax` of the time since the last look counts: while this process
   * stood still or could not read the sign, the other may have been unable to write it.
   */
  observe(heartbeat: Heartbeat, now: number, gapMsMax = Number.POSITIVE_INFINITY): number {
    this.#ageMs = heartbeat === this.#heartbeat ? this.#ageMs + Math.min(now - this.#observedAt, gapMsMax) : 0
    this.#heartbeat = heartbeat
    this.#observedAt = now
    return this.#ageMs
  }

  /** The silence at `now`, in milliseconds, if the sign has not changed since the last look. */
  msAt(now: number): number {
    return this.#ageMs + (now - this.#observedAt)
  }
}
