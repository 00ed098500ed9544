/**
 * Tests which stalls start a grace period, during which a backlog is not treated as an overload. These cases depend on
 * the loop iterations before and after the stall. overload.ci.test.ts covers the other cases with real apps.
 */
import { expect, it, onTestFinished, vi } from 'vitest'
import { GracePeriod, type Pressure } from './stall-grace-period.ts'

interface Turn {
  readonly idleMs?: number
  readonly ms?: number
  readonly commands?: number
  readonly pressure?: Pressure
  readonly fails?: boolean
}

const times = (length: number, turn: Turn): Turn[] => Array.from({ length }, () => turn)

it.each<[string, boolean, Turn[]]>([
  ['writes that fail immediately while commands keep arriving', true, [...times(20, { idleMs: 100, ms: 0, fails: true }), {}]],
  ['a write that fails once a minute', false, [...times(20, { idleMs: 60_000, fails: true }), {}]],
  ['an outage that ends with a full batch', true, [{ ms: 12_000, fails: true }, { commands: 512 }]],
  ['a long outage with no commands for a minute', false, [{ ms: 600_000, fails: true }, { idleMs: 60_000 }]],
  ['a server that slows down and then stalls', true, [...times(2, { ms: 300, pressure: 'overload' }), { ms: 4_000, pressure: 'overload' }]],
])('the grace period is active after %s: %s', (_, hasTime, turns) => {
  vi.useFakeTimers({ toFake: ['performance'] })
  onTestFinished(() => void vi.useRealTimers())
  const catchUp = new GracePeriod(false)
  for (const { idleMs = 0, ms = 10, commands = 1, pressure = 'calm', fails = false } of [...times(3, {}), ...turns]) {
    vi.advanceTimersByTime(idleMs)
    catchUp.beginIteration(pressure)
    vi.advanceTimersByTime(ms)
    catchUp.endIteration(commands, fails)
  }
  expect(catchUp.isActive).toBe(hasTime)
})
