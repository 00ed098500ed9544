/**
 * A clock for tests that combine real files or loopback sockets with timeouts.
 *
 * The clock moves by one step in each turn of the event loop that lasts a millisecond or more. A freeze or a
 * long computation therefore counts as one step, and a timeout expires only after the process has had its
 * turns. Other processes and Node's thread pool get no such guarantee, so keep timeouts on them generous.
 *
 * Node's own timeouts, such as those of sockets, of `node:timers/promises` and of `AbortSignal.timeout`, stay real.
 */
import { onTestFinished, vi } from 'vitest'

/** Replaces the clock until the test ends. A larger step shortens waits, and `freezeFor` skips them. */
export function useSteppedClock(stepMs = 1): void {
  const ticker = setInterval(() => vi.advanceTimersByTime(stepMs), 1)
  const { eventLoopUtilization } = performance
  const [now, uptimeMs] = [Date.now(), Math.ceil(performance.now())]
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval', 'performance', 'Date'], now: now - uptimeMs })
  // The metrics of a node need this function, and the fake one returns nothing.
  Object.assign(performance, { eventLoopUtilization })
  // A fake performance.now() starts at 0. Both clocks must continue from their real values.
  vi.advanceTimersByTime(uptimeMs)
  onTestFinished(() => {
    vi.useRealTimers()
    clearInterval(ticker)
  })
}

/** Acts as if the process had been frozen: the stepped clock jumps, and due timers fire late, before any socket is read. */
export function freezeFor(ms: number): void {
  // Vitest has no method for `jump` of @sinonjs/fake-timers.
  const { clock } = setTimeout as unknown as { clock: { jump(ms: number): void } }
  clock.jump(ms)
}
