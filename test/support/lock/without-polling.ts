/**
 * Options for a lock client whose waiters depend on the engine's notifications. A waiter normally also polls the engine
 * every 30 seconds, which would hide a lost notification. With these options, such a waiter waits until the test times out.
 */
import { monotonicClock } from '../../../src/components/lock/clock.ts'
import type { LocksOptions } from '../../../src/components/lock/options.ts'

const hourMs = 3_600_000
/** Longer timers never fire. Shorter timers remain, so that a waiter still retries failed calls and notices that a short lease expires. */
const timerMsMax = 10_000

export const withoutPolling = {
  ttlMs: hourMs,
  waitMs: hourMs,
  clock: { ...monotonicClock, set: (callback, ms, kind) => (ms > timerMsMax ? () => {} : monotonicClock.set(callback, ms, kind)) },
} satisfies LocksOptions
