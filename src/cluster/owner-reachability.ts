/**
 * Distinguishes a broken connection to the owner from a busy owner. If the connection is broken, the owner still writes
 * heartbeats to home, but sends nothing over the link. The heartbeats are counted instead of timed, so a pause of
 * either process or of home is not mistaken for a broken connection.
 *
 *   reachable ──heartbeats, but no reply──> reconnecting ──heartbeats, but no connection──> unreachable
 */

/**
 * How many heartbeats the owner may write to home (five per second) before this node gives up on its link to the owner.
 * The first limit applies while the link receives no reply, and the second while the link cannot reconnect.
 */
const heartbeatsWithoutReplyMax = 4
const heartbeatsWithoutConnectionMax = 6
/**
 * Heartbeats that are closer together than this count as one, in milliseconds. A node sends heartbeats faster than
 * usual while it is searching for the owner.
 */
const heartbeatGapMsMin = 150

export class OwnerReachability {
  #lastHeartbeat: string | null = null
  #lastHeartbeatAt = Number.NEGATIVE_INFINITY
  #heartbeatCount = 0

  /**
   * Resets the count of heartbeats that the owner has written to home while it stayed silent on the link. Called when
   * the owner process has replied or accepted a connection, or when this node is not waiting for anything from the
   * owner.
   */
  markReachable(): void {
    this.#heartbeatCount = 0
  }

  /**
   * Takes note of the latest heartbeat that the owner has written to home, while the link is waiting for the owner.
   * Returns true if the owner has written too many heartbeats without replying or accepting a connection.
   */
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
