import { describe, expect, test } from 'vitest'
import { type ReceiveResult, RedeliveryHorizon } from './redelivery-horizon.ts'

const empty: ReceiveResult = { startedAt: 100_000, busy: new Set(), ages: new Map(), hadCapacity: true }

function settledAfter(receive: Partial<ReceiveResult>, failedAt = 0): number {
  const settled = new RedeliveryHorizon(15_000, 0)
  settled.recordFailure(failedAt)
  settled.recordReceive([0, 1], { ...empty, ...receive })
  return settled.at([0, 1])
}

describe('the time up to which all redeliveries have arrived', () => {
  test('is the start of an empty receive call, minus the period in which a killed broker can lose acknowledgements', () => {
    expect(settledAfter({})).toBe(90_000)
  })

  test('is no later than the time at which the last delivered message of a queue was stored', () => {
    expect(settledAfter({ ages: new Map([[1, 70_000]]) })).toBe(20_000)
  })

  test('is unknown if a queue may have returned nothing although it is not empty', () => {
    expect(settledAfter({ hadCapacity: false })).toBe(Number.NEGATIVE_INFINITY)
    expect(settledAfter({ busy: new Set([1]) })).toBe(Number.NEGATIVE_INFINITY)
    expect(settledAfter({}, 90_000)).toBe(Number.NEGATIVE_INFINITY)
  })
})
