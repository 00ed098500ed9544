/**
 * A fake clock for tests that combine real files or loopback sockets with timeouts.
 *
 * The clock advances by one step in each turn of the event loop that lasts a millisecond or more. A process pause or a
 * long computation therefore counts as only one step, and a timeout expires only after the event loop has run enough
 * turns. Other processes and Node's thread pool have no such guarantee, so use generous timeouts for their work.
 *
 * Node's built-in timeouts, such as those of sockets, of `node:timers/promises` and of `AbortSignal.timeout`, still use
 * real time.
 */
import { onTestFinished, vi } from 'vitest'

/** Installs the fake clock until the test ends. A larger `stepMs` shortens waits, and `freezeFor` skips them. */
export function useSteppedClock(stepMs = 1): void {
  const ticker = setInterval(() => vi.advanceTimersByTime(stepMs), 1)
  const { eventLoopUtilization } = performance
  const [now, uptimeMs] = [Date.now(), Math.ceil(performance.now())]
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval', 'performance', 'Date'], now: now - uptimeMs })
  // Restore the real `eventLoopUtilization`. The metrics of a node need this function, and its fake version returns nothing.
  Object.assign(performance, { eventLoopUtilization })
  // The fake `performance.now()` starts at 0. Advance it, so that both `performance.now()` and `Date.now()` continue from their
  // real values.
  vi.advanceTimersByTime(uptimeMs)
  onTestFinished(() => {
    vi.useRealTimers()
    clearInterval(ticker)
  })
}

/** Simulates a pause of the process. The fake clock jumps forward, and the expired timers fire late, before any socket is read. */
export function freezeFor(ms: number): void {
  // Vitest does not expose the `jump` method of @sinonjs/fake-timers, so call it on the underlying clock.
  const { clock } = setTimeout as unknown as { clock: { jump(ms: number): void } }
  clock.jump(ms)
}
