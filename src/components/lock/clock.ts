/**
 * The clock and the timers that measure leases. The clock is monotonic, because setting the wall clock would make a
 * lease expire early or late. The clock includes the time that the machine was suspended, because the engine's clock
 * keeps running during that time.
 */
import { uptime } from 'node:os'
import { ioTimeout } from '../../std/async/io-timeout.ts'

export interface LockClock {
  /** Returns the monotonic time in milliseconds since an arbitrary moment in the past. */
  now(): number
  /**
   * Calls `callback` once after `ms` milliseconds. A `limit` timer fires only after I/O that has already arrived has
   * been read. An `idle` timer does not keep the process alive.
   */
  set(callback: () => void, ms: number, kind: 'busy' | 'idle' | 'limit'): unknown
  clear(timer: unknown): void
}

/** The smallest change in the offset between two clocks that counts as a jump. Some systems report their uptime in whole seconds. */
const jumpMsMin = 1_500

/**
 * On Linux, the monotonic clock stops during a suspend, but the uptime does not. Reading the uptime is slow, so it is
 * read only when the wall clock has jumped. All times are in milliseconds.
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
    // Read pending I/O before timing out. A notification that grants the lock may have arrived while the process was paused.
    if (kind === 'limit') return ioTimeout(ms, callback)
    const timer = setTimeout(callback, Math.max(0, ms))
    if (kind === 'idle') timer.unref()
    return () => clearTimeout(timer)
  },
  clear: (cancel) => (cancel as () => void)(),
}
