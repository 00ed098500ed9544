import { expect, it } from 'vitest'
import { Silence } from './heartbeat-age.ts'

it('begins when a sign is first seen, and anew with each other sign', () => {
  const silence = new Silence<number>()
  expect([silence.look(0, 5_000), silence.look(0, 5_200), silence.msAt(5_250)]).toEqual([0, 200, 250])
  expect([silence.look(1, 5_400), silence.look(0, 5_600), silence.look(0, 65_600)]).toEqual([0, 0, 60_000])
})

it('counts no more of a gap between two looks than it is told', () => {
  const silence = new Silence<string>()
  expect([0, 100, 60_000, 60_100].map((now) => silence.look('a', now, 200))).toEqual([0, 100, 300, 400])
  expect(silence.look('a', 60_200, 0)).toBe(400)
})
