import { describe, expect, test } from 'vitest'
import { type Receive, Settled } from './redelivery-horizon.ts'

const empty: Receive = { startedAt: 100_000, busy: new Set(), ages: new Map(), hadRoom: true }

function settledAfter(receive: Partial<Receive>, doubtedAt = 0): number {
  const settled = new Settled(15_000, 0)
  settled.doubt(doubtedAt)
  settled.received([0, 1], { ...empty, ...receive })
  return settled.at([0, 1])
}

describe('the time up to which nothing comes again', () => {
  test('is that of a call which found nothing, less what a killed broker forgets', () => {
    expect(settledAfter({})).toBe(90_000)
  })

  test('is no later than a message that a queue gives was stored', () => {
    expect(settledAfter({ ages: new Map([[1, 70_000]]) })).toBe(20_000)
  })

  test('is not known while a queue may be silent for another reason than being empty', () => {
    expect(settledAfter({ hadRoom: false })).toBe(Number.NEGATIVE_INFINITY)
    expect(settledAfter({ busy: new Set([1]) })).toBe(Number.NEGATIVE_INFINITY)
    expect(settledAfter({}, 90_000)).toBe(Number.NEGATIVE_INFINITY)
  })
})
