/**
 * The clock and the timers that leases run on. It only ever goes forward:
 * a lease on the wall clock would end early or late when somebody sets that.
 * It counts the time for which the machine slept, since the clock of the engine has gone on.
 */
import { uptime } from 'node:os'
import { ioTimeout } from '../std/async/io-timeout.ts'

export interface LockClock {
  /** Milliseconds since some moment in the past; monotonic. */
  now(): number
  /** Calls back once after `ms`; a `limit` when what has come is read, too. A timer that is `idle` does not keep the process alive. */
  set(callback: () => void, ms: number, kind: 'busy' | 'idle' | 'limit'): unknown
  clear(timer: unknown): void
}

/** Clocks that differ by less have not jumped: some systems tell their uptime in whole seconds. */
const jumpMsMin = 1_500

/**
 * The monotonic clock stands still while Linux sleeps, and the uptime does not. That
 * is slow to read, so it is asked only when the wall clock has jumped. All in milliseconds.
 */
export function sleepAwareClock(monotonic: () => number, wall: () => number, sinceBoot: () => number): () => number {
  let last: { readonly wallOffset: number; readonly bootOffset: number } | null = null
  let sleptMs = 0
  return () => {
    const now = monotonic()
    const wallOffset = wall() - now
    if (last === null || Math.abs(wallOffset - last.wallOffset) >= jumpMsMin) {
      const bootOffset = sinceBoot() - monotonic()
      if (last !== null && bootOffset - last.bootOffset >= jumpMsMin) sleptMs += bootOffset - last.bootOffset
      last = { wallOffset, bootOffset }
    }
    return now + sleptMs
  }
}

export const monotonicClock: LockClock = {
  now: sleepAwareClock(
    () => performance.now(),
    () => Date.now(),
    () => uptime() * 1_000,
  ),
  set(callback, ms, kind) {
    // Who waits may have the lock already: a push that came while the process stood still.
    if (kind === 'limit') return ioTimeout(ms, callback)
    const timer = setTimeout(callback, Math.max(0, ms))
    if (kind === 'idle') timer.unref()
    return () => clearTimeout(timer)
  },
  clear: (cancel) => (cancel as () => void)(),
}
