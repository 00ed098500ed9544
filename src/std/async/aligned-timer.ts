/**
 * Aligns periodic tasks without a shared timer. Each task runs at the multiples of its period on the process clock, so
 * tasks with the same period run together. An engine can then serve all of them with one statement or one commit.
 */

/** A timer may fire this much before its tick. That tick still counts as done, so that it is not scheduled twice. */
const earlyMsMax = 3

export const untilNextTickMs = (periodMs: number): number =>
  Math.round(periodMs + earlyMsMax - ((performance.now() + earlyMsMax) % periodMs))
