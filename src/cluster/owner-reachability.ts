/**
 * Distinguishes a broken connection to the owner from a busy owner. If the connection is broken, the owner still writes
 * heartbeats to home, but sends nothing over the link. The heartbeats are counted instead of timed, so a pause of
 * either process or of home is not mistaken for a broken connection.
 *
 *   reachable ──heartbeats, but no reply──> reconnecting ──heartbeats, but no connection──> unreachable
 */

/** How many heartbeats the owner may write, at five per second, before this node gives up on the link. */
const heartbeatsWithoutReplyMax = 4
const heartbeatsWithoutConnectionMax = 6
/** Closer heartbeats count as one, because a node sends them faster while it is searching for the owner. */
const heartbeatGapMsMin = 150

export class OwnerReachability {
  #lastHeartbeat: string | null = null
  #lastHeartbeatAt = Number.NEGATIVE_INFINITY
  #heartbeatCount = 0

  /** Called when the owner has replied or accepted a connection, or when this node expects nothing from the owner. */
  markReachable(): void {
    this.#heartbeatCount = 0
  }

  /** Call it with the owner's latest heartbeat while the link is waiting for the owner. */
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
