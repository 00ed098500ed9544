/** Measures the age of a response from home, even if the process was paused or the machine slept after the request was sent. */

/** This limit does not exceed `heartbeatTimeoutMs` in `election.ts`, after which other nodes take over from the owner. */
const responseAgeMsMax = 2_000

/** A time on both clocks. While the machine sleeps, the monotonic clock stops and the wall clock keeps running. */
export interface Moment {
  /** The value of `performance.now()`. */
  readonly at: number
  /** The value of `Date.now()`. */
  readonly date: number
}

export const now = (): Moment => ({ at: performance.now(), date: Date.now() })

export const msSince = ({ at, date }: Moment): number => Math.max(performance.now() - at, Date.now() - date)

/** A process that was paused may otherwise read a response that was true only before the pause. */
export async function repeatUntilFresh(request: (sentAt: Moment) => Promise<void>): Promise<void> {
  for (;;) {
    const sentAt = now()
    await request(sentAt)
    if (msSince(sentAt) < responseAgeMsMax) return
  }
}
