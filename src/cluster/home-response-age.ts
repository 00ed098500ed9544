/** Measures the age of a response from home, even if the process was paused or the machine slept after the request was sent. */

/**
 * A response from home is considered stale if it takes this many milliseconds or longer. The limit does not exceed
 * `heartbeatTimeoutMs` in `election.ts`, after which other nodes take over from the owner.
 */
const responseAgeMsMax = 2_000

/**
 * A point in time on both the monotonic clock and the wall clock. While the machine sleeps, the monotonic clock stops
 * and the wall clock keeps running.
 */
export interface Moment {
  /** The value of `performance.now()`. */
  readonly at: number
  /** The value of `Date.now()`. */
  readonly date: number
}

export const now = (): Moment => ({ at: performance.now(), date: Date.now() })

/** Returns the time since a moment, in milliseconds. Uses the larger of the values from the monotonic clock and the wall clock. */
export const msSince = ({ at, date }: Moment): number => Math.max(performance.now() - at, Date.now() - date)

/**
 * Repeats a request to home until the response is fresh. A process that was paused may otherwise read a response that
 * was true only before the pause.
 */
export async function repeatUntilFresh(request: (sentAt: Moment) => Promise<void>): Promise<void> {
  for (;;) {
    const sentAt = now()
    await request(sentAt)
    if (msSince(sentAt) < responseAgeMsMax) return
  }
}
