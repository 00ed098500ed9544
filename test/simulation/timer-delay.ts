/** Node.js prints a warning for a timer whose delay is negative, NaN or too large. */

const delayMsMax = 2 ** 31 - 1

/** Returns true if Node.js would warn about this timer delay. */
export const isInvalidDelay = (ms: unknown): boolean => ms !== undefined && !(Number(ms) >= 0 && Number(ms) <= delayMsMax)
