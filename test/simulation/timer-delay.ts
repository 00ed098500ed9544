/**
 * Node.js 24 prints a warning for a timer whose delay is negative, NaN or too large. Node.js 20 warns only about a
 * delay that is too large.
 */

const delayMsMax = 2 ** 31 - 1

/** Returns true if Node.js 24 would warn about this timer delay. */
export const isInvalidDelay = (ms: unknown): boolean => ms !== undefined && !(Number(ms) >= 0 && Number(ms) <= delayMsMax)
