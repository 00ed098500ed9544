/**
 * Measures how long the heartbeat value of another process has been unchanged.
 *
 * Only the monotonic clock of this process is used, so the clocks of two processes are never compared. The age starts
 * at zero when a value is first observed, regardless of when that value was written.
 */
export class HeartbeatAge<Heartbeat extends string | number | null> {
  #heartbeat: Heartbeat | undefined
  #observedAt = 0
  #ageMs = 0

  /**
   * Records the heartbeat value that was read at time `now`, and returns how long the value has been unchanged.
   *
   * At most `gapMsMax` of the time since the previous observation counts. While this process was paused or could not
   * read the heartbeat, the other process may have been unable to write it.
   */
  observe(heartbeat: Heartbeat, now: number, gapMsMax = Number.POSITIVE_INFINITY): number {
    this.#ageMs = heartbeat === this.#heartbeat ? this.#ageMs + Math.min(now - this.#observedAt, gapMsMax) : 0
    this.#heartbeat = heartbeat
    this.#observedAt = now
    return this.#ageMs
  }

  /** Returns the age at time `now`, assuming that the heartbeat has not changed since the last observation. */
  msAt(now: number): number {
    return this.#ageMs + (now - this.#observedAt)
  }
}
