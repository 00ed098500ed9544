import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { bufferedResponse, blockEventLoop } from '../../../test/support/process-pause.ts'
import type { QueueMessage } from './contract.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { HandlerCall } from './consumer/handler-call.ts'
import { type QueuedItem, itemsOf, PerKeyQueues, type KeyBatch } from './consumer/per-key-queues.ts'
import { partitionOf } from './partition.ts'
import { PartitionAssignment } from './consumer/partition-assignment.ts'
import { PrefetchTuner } from './consumer/prefetch-tuner.ts'

describe('partitionOf', () => {
  it('assigns keys to the same partitions as Kafka producers do, and spreads the keys evenly', () => {
    // These hash values come from Kafka's own murmur2 tests (UtilsTest.testMurmur2).
    const known = { '21': -973932308, 'foobar': -790332482, 'a-little-bit-long-string': -985981536, 'abc': 479470107 }
    for (const [key, hash] of Object.entries(known)) expect(partitionOf(key, 1_000)).toBe((hash & 0x7fffffff) % 1_000)
    expect(['a', 'order-1', 'käse', '😀'].map((key) => partitionOf(key, 16))).toEqual([12, 6, 13, 1])
    const counts = new Array<number>(16).fill(0)
    for (let index = 0; index < 16_000; index++)
      counts[partitionOf(`key-${index}`, 16)] = (counts[partitionOf(`key-${index}`, 16)] ?? 0) + 1
    for (const count of counts) expect(Math.abs(count - 1_000)).toBeLessThan(200)
  })
})

describe('PartitionAssignment', () => {
  it('assigns every partition, with counts per consumer that differ by at most one, in any order of requests', async () => {
    await fc.assert(
      fc.property(
        fc.integer({ min: 1, max: 64 }),
        fc.integer({ min: 1, max: 70 }),
        fc.iterator(fc.nat(), { minLength: Number.POSITIVE_INFINITY }),
        (partitions, count, choices) => {
          const share = new PartitionAssignment(partitions, count)
          const held: number[][] = Array.from({ length: count }, () => [])
          // The first consumer starts with all partitions, as if it had been the only consumer.
          held[0] = Array.from({ length: partitions }, (_, partition) => partition)
          const excess = share.excess(held[0])
          held[0] = held[0].filter((partition) => !excess.includes(partition))
          const free = new Set(excess)
          while (free.size > 0) {
            const partition = [...free][(choices.next().value as number) % free.size] as number
            const takers = held.filter((mine) => share.allows(mine, partition))
            expect(takers.length).toBeGreaterThan(0)
            takers[(choices.next().value as number) % takers.length]?.push(partition)
            free.delete(partition)
          }
          const sizes = held.map((mine) => mine.length)
          expect(Math.max(...sizes) - Math.min(...sizes)).toBeLessThanOrEqual(1)
          for (const mine of held) expect(share.excess(mine)).toEqual([])
        },
      ),
    )
  })
})

const item = (key: string, position: number, overrides: Partial<QueuedItem> = {}): QueuedItem => ({
  message: { key, position, partition: 0, body: '' } as QueueMessage,
  value: position,
  malformed: null,
  attempts: 0,
  crashes: 0,
  interrupted: false,
  isIsolated: false,
  statusWriter: null,
  ...overrides,
})

describe('the per-key queues of a consumer', () => {
  it('dispatch the messages of a key in order and never concurrently, and count the waiting messages', async () => {
    await fc.assert(
      fc.property(
        fc.array(
          fc.oneof(
            fc.record({ do: fc.constant('push' as const), key: fc.constantFrom('a', 'b', 'c') }),
            fc.record({ do: fc.constant('take' as const), max: fc.integer({ min: 1, max: 4 }) }),
            fc.record({ do: fc.constantFrom('finish' as const, 'park' as const, 'putBack' as const, 'resume' as const), pick: fc.nat() }),
          ),
          { maxLength: 120 },
        ),
        (steps) => {
          const queues = new PerKeyQueues()
          const running: KeyBatch[] = []
          const parked: KeyBatch[] = []
          const waiting = new Map<string, number[]>([
            ['a', []],
            ['b', []],
            ['c', []],
          ])
          let next = 1
          for (const step of steps) {
            if (step.do === 'push') {
              queues.push(item(step.key, next))
              waiting.get(step.key)?.push(next++)
            } else if (step.do === 'take') {
              for (const taken of queues.take(step.max)) {
                const { key } = taken.queue
                expect(running.some(({ queue }) => queue.key === key)).toBe(false)
                expect(parked.some(({ queue }) => queue.key === key)).toBe(false)
                expect(taken.items.map(({ message }) => message.position)).toEqual(waiting.get(key)?.slice(0, taken.items.length))
                running.push(taken)
              }
            } else if (step.do === 'resume') {
              const [taken] = parked.splice(step.pick % Math.max(1, parked.length), 1)
              if (taken !== undefined) queues.resume(taken)
            } else {
              const [taken] = running.splice(step.pick % Math.max(1, running.length), 1)
              if (taken === undefined) continue
              if (step.do === 'finish') {
                waiting.get(taken.queue.key)?.splice(0, taken.items.length)
                queues.finish(taken)
              } else if (step.do === 'park') {
                queues.park(taken)
                parked.push(taken)
              } else queues.putBack(taken)
            }
            const total = [...waiting.values()].reduce((sum, each) => sum + each.length, 0)
            const inParked = parked.reduce((sum, { queue }) => sum + (waiting.get(queue.key)?.length ?? 0), 0)
            expect(queues.parked).toBe(inParked)
            expect(queues.held).toBe(total - inParked)
          }
        },
      ),
    )
  })
})

describe('a message whose consumer process crashed', () => {
  it('is passed to the handler alone, and keeps its position in the order of its key', () => {
    const queues = new PerKeyQueues()
    for (const each of [item('a', 1), item('a', 2, { crashes: 1 }), item('a', 3), item('b', 4)]) queues.push(each)
    const calls: number[][] = []
    for (let taken = queues.take(10); taken.length > 0; taken = queues.take(10)) {
      calls.push(itemsOf(taken).map(({ message }) => message.position))
      for (const each of taken) queues.finish(each)
    }
    expect(calls).toEqual([[1, 4], [2], [3]])
  })
})

describe('a key whose message failed', () => {
  const keysOf = (taken: readonly KeyBatch[]): string[] => taken.flatMap(({ items }) => items.map(({ message }) => message.key))

  it('is not batched with other keys until one of its messages succeeds at the first attempt', () => {
    const queues = new PerKeyQueues()
    queues.push(item('bad', 1))
    const [failed] = queues.take(10) as [KeyBatch]
    failed.items[0]!.attempts += 1
    queues.park(failed)
    queues.resume(failed)
    for (const [index, key] of ['a', 'b', 'bad', 'c'].entries()) queues.push(item(key, index + 2))
    const again = queues.take(10)
    expect(keysOf(again)).toEqual(['bad'])
    // The message succeeded only on a retry, so the next message of the same key may fail too.
    for (const each of again) queues.finish(each)
    expect(keysOf(queues.take(10))).toEqual(['a', 'b', 'c'])
    const first = queues.take(10)
    expect(keysOf(first)).toEqual(['bad'])
    for (const each of first) queues.finish(each)
    for (const [index, key] of ['bad', 'd'].entries()) queues.push(item(key, index + 6))
    expect(keysOf(queues.take(10))).toEqual(['bad', 'd'])
  })

  it('is no longer tracked once too many keys have failed, starting with the oldest key', () => {
    const queues = new PerKeyQueues()
    for (let index = 0; index <= 10_000; index++) {
      queues.push(item(`k${index}`, index))
      const [taken] = queues.take(1) as [KeyBatch]
      taken.items[0]!.attempts += 1
      queues.park(taken)
      queues.resume(taken)
      const [again] = queues.take(1) as [KeyBatch]
      queues.finish(again)
    }
    for (const [index, key] of ['k0', 'other', 'k1'].entries()) queues.push(item(key, 20_000 + index))
    expect(keysOf(queues.take(10))).toEqual(['k0', 'other'])
    expect(keysOf(queues.take(10))).toEqual(['k1'])
  })
})

describe('the prefetch size', () => {
  let now = 0
  const settle = (tuner: PrefetchTuner, perMs: number, takeMs: number, late = false): void => {
    for (let round = 0; round < 100; round++) {
      now += 40
      tuner.recordTake(takeMs, late)
      tuner.recordHandled(perMs * 40, now)
    }
  }

  it('is twice the number of messages that are handled during one fetch, within the minimum and maximum', () => {
    const slow = new PrefetchTuner({ min: 8, max: 1_000 }, undefined, now)
    settle(slow, 1, 5)
    expect(slow.size).toBeGreaterThan(15)
    expect(slow.size).toBeLessThan(22)
    const far = new PrefetchTuner({ min: 8, max: 1_000 }, undefined, now)
    settle(far, 10, 20)
    expect(far.size).toBeGreaterThan(380)
    expect(far.size).toBeLessThan(440)
    settle(far, 1_000, 20)
    expect(far.size).toBe(1_000)
    settle(far, 0, 0)
    expect(far.size).toBeLessThan(10)
  })

  it('doubles up to the maximum while fetches arrive too late, and shrinks when they arrive in time', () => {
    const late = new PrefetchTuner({ min: 8, max: 1_000 }, undefined, now)
    const sizes = Array.from({ length: 8 }, () => {
      late.recordTake(1, true)
      return late.size
    })
    expect(sizes).toEqual([16, 32, 64, 128, 256, 512, 1_000, 1_000])
    late.recordTake(1, false)
    expect(late.size).toBeGreaterThan(900)
    settle(late, 0, 0)
    expect(late.size).toBeLessThan(20)
  })

  it('reaches nearly the best throughput on an engine with a fixed cost per fetch', () => {
    // In this simulated engine, a fetch takes 2 ms plus 0.02 ms per message. The handlers take 0.01 ms per message.
    const perSecond = (tuner: PrefetchTuner): number => {
      const start = now
      let handled = 0
      for (let round = 0; round < 200; round++) {
        const size = tuner.size
        const takeMs = 2 + size * 0.02
        // The consumer handles one half of the prefetch buffer while it fetches the other half.
        const idle = (size / 2) * 0.01 < takeMs
        now += Math.max(takeMs, (size / 2) * 0.01)
        handled += size
        tuner.recordTake(takeMs, idle)
        tuner.recordHandled(size, now)
      }
      return handled / (now - start)
    }
    const bounds = { min: 16, max: 2_000 }
    const best = Math.max(...[16, 64, 256, 1_024, 2_000].map((size) => perSecond(new PrefetchTuner(bounds, size, now))))
    expect(perSecond(new PrefetchTuner(bounds, undefined, now))).toBeGreaterThan(0.9 * best)
  })

  it('does not change if the user has configured a fixed size', () => {
    const fixed = new PrefetchTuner({ min: 8, max: 1_000 }, 33, now)
    settle(fixed, 50, 50, true)
    expect(fixed.size).toBe(33)
  })
})

it('a handler does not time out if its response arrived while the process was paused', async () => {
  const response = await bufferedResponse()
  const running = new HandlerCall(50, new AbortController().signal, new Lifetime()).withTimeout(response.read())
  response.send()
  blockEventLoop(100)
  expect(await running).toBe('here')
  response.close()
})
