/** Tests how long a lower priority waits for the broker to deliver the next message of a higher priority. */
import type { ConsumeMessage } from 'amqplib'
import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { sharedPartitions } from '../../contract.ts'
import { keylessPartitions } from '../../partition.ts'
import { type Delivered, Deliveries } from './deliveries.ts'

beforeEach(() => {
  vi.useFakeTimers({ toFake: ['performance'] })
})
afterEach(() => {
  vi.useRealTimers()
})

const raw = { content: Buffer.from('{}') } as ConsumeMessage
const delivered = (partition: number, position: number): Delivered => ({ partition, position, raw, deliveredAt: 0 })
const low = delivered(sharedPartitions.low, 1)
const high = delivered(sharedPartitions.high, 2)
const nextHigh = delivered(sharedPartitions.high, 3)

const takeOne = (deliveries: Deliveries): Delivered[] | number => deliveries.take(1, 1_000)

/** Returns deliveries in which a message of high priority has just been acknowledged, and one of low priority waits. */
function afterHighPriority({ prefetch }: { readonly prefetch: number }): Deliveries {
  const deliveries = new Deliveries(keylessPartitions)
  deliveries.add(low)
  deliveries.add(high)
  expect(takeOne(deliveries)).toEqual([high])
  deliveries.remove(high, prefetch)
  return deliveries
}

it('waits for the next message of a higher priority whose prefetch was full', () => {
  const deliveries = afterHighPriority({ prefetch: 1 })
  expect(takeOne(deliveries)).toBe(100)
  deliveries.add(nextHigh)
  expect(takeOne(deliveries)).toEqual([nextHigh])
})

it('takes the lower priority if the broker delivers nothing for 100 ms', () => {
  const deliveries = afterHighPriority({ prefetch: 1 })
  vi.advanceTimersByTime(99)
  expect(takeOne(deliveries)).toBe(1)
  vi.advanceTimersByTime(1)
  expect(takeOne(deliveries)).toEqual([low])
})

it('does not wait for a priority whose prefetch had room', () => {
  expect(takeOne(afterHighPriority({ prefetch: 2 }))).toEqual([low])
})
