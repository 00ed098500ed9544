/**
 * Tells a way to the owner that is broken from an owner that is busy: this one gives
 * signs of life in home, and none over the link. They are counted, not timed, so no
 * pause of either process, or of home, looks like a broken way.
 *
 *   reached ──signs, and no answer──> connects again ──signs, and no connection──> cut off
 */

/** Signs in home, five a second, that may come while the link has no answer, and then while it has no connection. */
const unansweredMax = 4
const unconnectedMax = 6
/** A node that looks for the owner gives signs faster: those count as one, in milliseconds. */
const signMsMin = 150

export class Reach {
  #sign: string | null = null
  #signAt = Number.NEGATIVE_INFINITY
  #signs = 0

  /** The process of the owner has answered, or taken a connection; or nobody waits for that. */
  heard(): void {
    this.#signs = 0
  }

  /** Notes the owner's last sign in home, while the link waits for it. Returns whether that has lasted too long. */
  isBroken(sign: string, isConnected: boolean, now: number): boolean {
    if (sign === this.#sign || now - this.#signAt < signMsMin) return false
    this.#sign = sign
    this.#signAt = now
    this.#signs += 1
    if (this.#signs < (isConnected ? unansweredMax : unconnectedMax)) return false
    this.#signs = 0
    return true
  }
}
