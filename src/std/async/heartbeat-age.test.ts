import { expect, it } from 'vitest'
import { HeartbeatAge } from './heartbeat-age.ts'

it('starts at zero when a heartbeat is first observed, and resets whenever the heartbeat changes', () => {
  const age = new HeartbeatAge<number>()
  expect([age.observe(0, 5_000), age.observe(0, 5_200), age.msAt(5_250)]).toEqual([0, 200, 250])
  expect([age.observe(1, 5_400), age.observe(0, 5_600), age.observe(0, 65_600)]).toEqual([0, 0, 60_000])
})

it('counts at most the given maximum of the gap between two observations', () => {
  const age = new HeartbeatAge<string>()
  expect([0, 100, 60_000, 60_100].map((now) => age.observe('a', now, 200))).toEqual([0, 100, 300, 400])
  expect(age.observe('a', 60_200, 0)).toBe(400)
})
