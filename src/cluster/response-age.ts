/** How old an answer of home is, whatever the process or its machine went through since it asked. */

/** An answer of home that took longer says nothing of now, in milliseconds: less than others wait before they take the place of an owner. */
const responseAgeMsMax = 2_000

/** A time on both clocks: while the machine sleeps the monotonic one stands still, and the other one goes on. */
export interface Moment {
  /** As `performance.now()`. */
  readonly at: number
  /** As `Date.now()`. */
  readonly date: number
}

export const now = (): Moment => ({ at: performance.now(), date: Date.now() })

/** How long ago a moment was, by the clock that says more, in milliseconds. */
export const msSince = ({ at, date }: Moment): number => Math.max(performance.now() - at, Date.now() - date)

/** Asks home again until its answer is one of now: a process that stood still reads what was true before that. */
export async function repeatUntilFresh(request: (sentAt: Moment) => Promise<void>): Promise<void> {
  for (;;) {
    const sentAt = now()
    await request(sentAt)
    if (msSince(sentAt) < responseAgeMsMax) return
  }
}
