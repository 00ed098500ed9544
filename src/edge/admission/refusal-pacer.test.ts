import { expect, test } from 'vitest'
import { RefusalPacer } from './refusal-pacer.ts'

const delaysOf = (pacer: RefusalPacer, count: number, now: (index: number) => number): number[] =>
  Array.from({ length: count }, (_, index) => pacer.delayMs(now(index)))

test('holds back no refusal of a steady trickle', () => {
  expect(Math.max(...delaysOf(new RefusalPacer(), 10_000, (index) => 2 * index))).toBe(0)
})

test('spaces out a flood for up to a second, and forgets it a second after its end', () => {
  const pacer = new RefusalPacer()
  const delays = delaysOf(pacer, 15_000, () => 0)
  expect([999, 1_000, 1_001, 1_499, 14_999].map((index) => delays[index])).toEqual([0, 2, 4, 1_000, 1_000])
  expect(pacer.delayMs(1_002)).toBe(0)
})
