import { describe, expect, it } from 'vitest'
import { createRandom } from '../../std/random.ts'
import { type BatchTime, kneeRatePerSecond, fitBatchTime, type Workload, predictQueue } from './batch-queueing-model.ts'

interface Walk {
  readonly batchCommands: number
  readonly batchMs: number
  readonly oldestWaitMs: number
  readonly totalMs: number
  readonly inSystem: number
}

/**
 * Simulates one owner. The owner takes up to `max` waiting commands,
 * and starts the next batch when the current batch has finished.
 */
function walk(arrivalPerSecond: number, max: number, time: BatchTime, commands: number): Walk {
  const random = createRandom(3)
  const arrivals: number[] = []
  let at = 0
  for (let number = 0; number < commands; number += 1) {
    at -= (Math.log(1 - random.next()) * 1_000) / arrivalPerSecond
    arrivals.push(at)
  }
  let free = 0
  let next = 0
  let [batches, busyMs, oldestMs, totalMs] = [0, 0, 0, 0]
  while (next < commands) {
    const start = Math.max(free, arrivals[next] as number)
    let end = next
    while (end < commands && end - next < max && (arrivals[end] as number) <= start) end += 1
    const ms = time.fixedMs + time.commandMs * (end - next)
    batches += 1
    busyMs += ms
    oldestMs += start - (arrivals[next] as number)
    free = start + ms
    for (; next < end; next += 1) totalMs += free - (arrivals[next] as number)
  }
  return {
    batchCommands: commands / batches,
    batchMs: busyMs / batches,
    oldestWaitMs: oldestMs / batches,
    totalMs: totalMs / commands,
    inSystem: totalMs / free,
  }
}

const time = { fixedMs: 2, commandMs: 0.05 }
const workload = (arrivalPerSecond: number, more: Partial<Workload> = {}): Workload => ({
  arrivalPerSecond,
  owners: 1,
  batchCommandsMax: 512,
  time,
  variation: 0,
  ...more,
})

describe('the batching model', () => {
  it.each([20, 500, 2_000, 5_000, 12_000])(
    'closely matches a simulation of the batch loop at %i commands per second',
    (arrivalPerSecond) => {
      const walked = walk(arrivalPerSecond, 512, time, 40_000)
      const predicted = predictQueue(workload(arrivalPerSecond))
      expect(predicted.stable).toBe(true)
      for (const name of ['batchCommands', 'batchMs', 'totalMs', 'inSystem'] as const)
        expect(Math.abs(predicted[name] / walked[name] - 1), `${name}: ${predicted[name]} and ${walked[name]}`).toBeLessThan(0.12)
      expect(Math.abs(predicted.oldestWaitMs - walked.oldestWaitMs)).toBeLessThan(0.1 * walked.batchMs)
    },
  )

  it('predicts the throughput of full batches, and how fast the queue grows above that rate', () => {
    const { capacityPerSecond } = predictQueue(workload(1))
    expect(capacityPerSecond).toBeCloseTo(512_000 / (2 + 0.05 * 512), 6)
    expect(predictQueue(workload(1, { owners: 3 })).capacityPerSecond).toBeCloseTo(3 * capacityPerSecond, 6)
    expect(predictQueue(workload(capacityPerSecond + 1_000))).toMatchObject({ stable: false, totalMs: Infinity, batchCommands: 512 })
    expect(predictQueue(workload(capacityPerSecond + 1_000)).growthPerSecond).toBeCloseTo(1_000, 6)
    expect(predictQueue(workload(capacityPerSecond * 0.99)).stable).toBe(true)
  })

  it('finds the rate above which 1% more load adds more than 1% of latency', () => {
    const { arrivalPerSecond: _, ...own } = workload(1)
    const from = kneeRatePerSecond(own)
    const growth = (rate: number): number => predictQueue(workload(rate * 1.01)).totalMs / predictQueue(workload(rate)).totalMs
    expect(growth(from * 0.9)).toBeLessThan(1.01)
    expect(growth(from * 1.1)).toBeGreaterThan(1.01)
  })

  it('predicts no waiting and an empty queue at zero load', () => {
    expect(predictQueue(workload(0))).toMatchObject({ batchCommands: 1, oldestWaitMs: 0, inSystem: 0 })
  })
})

describe('fitBatchTime', () => {
  const batch = (commands: number, ms: number, batches = 10) => ({ batches, commands: commands * batches, ms: ms * batches })

  it('derives the fixed time and the time per command from samples with different batch sizes', () => {
    const found = fitBatchTime([batch(10, 2.5), batch(20, 3), batch(40, 4), batch(80, 6), batch(0, 0, 0)])
    expect(found?.fixedMs).toBeCloseTo(2, 6)
    expect(found?.commandMs).toBeCloseTo(0.05, 6)
  })

  it('returns null if the sizes are too similar, the samples are too few, or size does not explain the times', () => {
    expect(fitBatchTime([batch(30, 3), batch(31, 3), batch(32, 4), batch(33, 3)])).toBeNull()
    expect(fitBatchTime([batch(10, 2.5), batch(80, 6)])).toBeNull()
    expect(fitBatchTime([batch(10, 5), batch(20, 3), batch(40, 6), batch(80, 4.5)])).toBeNull()
    expect(fitBatchTime([batch(10, 9), batch(20, 8), batch(40, 6), batch(80, 2)])).toBeNull()
  })
})
