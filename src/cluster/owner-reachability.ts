/**
 * Tells a way to the owner that is broken from an owner that is busy: this one gives
 * signs of life in home, and none over the link. They are counted, not timed, so no
 * pause of either process, or of home, looks like a broken way.
 *
 *   reached ──signs, and no answer──> connects again ──signs, and no connection──> cut off
 */

/** Signs in home, five a second, that may come while the link has no answer, and then while it has no connection. */
const heartbeatsWithoutReplyMax = 4
const heartbeatsWithoutConnectionMax = 6
/** A node that looks for the owner gives signs faster: those count as one, in milliseconds. */
const heartbeatGapMsMin = 150

export class OwnerReachability {
  #lastHeartbeat: string | null = null
  #lastHeartbeatAt = Number.NEGATIVE_INFINITY
  #heartbeatCount = 0

  /** The process of the owner has answered, or taken a connection; or nobody waits for that. */
  markReachable(): void {
    this.#heartbeatCount = 0
  }

  /** Notes the owner's last sign in home, while the link waits for it. Returns whether that has lasted too long. */
  isBroken(heartbeat: string, isConnected: boolean, now: number): boolean {
    if (heartbeat === this.#lastHeartbeat || now - this.#lastHeartbeatAt < heartbeatGapMsMin) return false
    this.#lastHeartbeat = heartbeat
    this.#lastHeartbeatAt = now
    this.#heartbeatCount += 1
    if (this.#heartbeatCount < (isConnected ? heartbeatsWithoutReplyMax : heartbeatsWithoutConnectionMax)) return false
    this.#heartbeatCount = 0
    return true
  }
}
