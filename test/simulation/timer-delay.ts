/** Node.js 24 prints a warning for a timer whose delay is negative, NaN or too large. Node.js 20 warns only of the last. */

const delayMsMax = 2 ** 31 - 1

/** Whether Node.js 24 would warn about this delay. */
export const isInvalidDelay = (ms: unknown): boolean => ms !== undefined && !(Number(ms) >= 0 && Number(ms) <= delayMsMax)
