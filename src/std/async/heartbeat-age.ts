/**
 * For how long a sign of life that another process writes has not changed.
 *
 * Only the monotonic clock of this process is read, so no two clocks are compared.
 * The silence begins when a sign is first seen, however old that sign is.
 */
export class Silence<Sign extends string | number | null> {
  #sign: Sign | undefined
  #lookedAt = 0
  #ms = 0

  /**
   * Notes the sign as it is at `now`, and returns the silence in milliseconds.
   *
   * At most `gapMsMax` of the time since the last look counts: while this process
   * stood still or could not read the sign, the other may have been unable to write it.
   */
  look(sign: Sign, now: number, gapMsMax = Number.POSITIVE_INFINITY): number {
    this.#ms = sign === this.#sign ? this.#ms + Math.min(now - this.#lookedAt, gapMsMax) : 0
    this.#sign = sign
    this.#lookedAt = now
    return this.#ms
  }

  /** The silence at `now`, in milliseconds, if the sign has not changed since the last look. */
  msAt(now: number): number {
    return this.#ms + (now - this.#lookedAt)
  }
}
