/**
 * Work that repeats can meet without a shared timer: at the multiples of its period on the clock
 * of the process. So an engine can serve all of it with one statement, or one commit.
 */

/** A timer may fire this much before its time, in milliseconds. That beat is over all the same. */
const earlyMsMax = 3

export const untilNextTickMs = (periodMs: number): number =>
  Math.round(periodMs + earlyMsMax - ((performance.now() + earlyMsMax) % periodMs))
