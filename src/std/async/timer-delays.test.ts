/**
 * Tests that timers accept a negative delay. Callers compute a delay as the time until a deadline, which may have
 * passed. Node.js warns if a timer is set with a negative delay.
 */
import { expect, it, onTestFinished, vi } from 'vitest'
import { pause } from './backoff.ts'
import { Lifetime } from './lifetime.ts'
import { withTimeout } from './timeout.ts'

it.each<[string, (ms: number) => Promise<unknown>]>([
  ['pause', (ms) => pause(ms)],
  ['within', (ms) => withTimeout(new Promise(() => {}), ms)],
  ['Lifetime.after', (ms) => new Promise<void>((resolve) => new Lifetime().after(ms, 'busy', resolve))],
])('%s finishes immediately for a deadline in the past, and sets no timer with a negative delay', async (_, wait) => {
  const timer = vi.spyOn(globalThis, 'setTimeout')
  onTestFinished(() => timer.mockRestore())
  await wait(-5)
  expect(Math.min(...timer.mock.calls.map(([, ms = 0]) => ms))).toBe(0)
})
