import { expect, test } from 'vitest'
import { ResponseStatistics } from './response-statistics.ts'

test('no percentile of the latency exceeds the maximum', () => {
  const statistics = new ResponseStatistics()
  statistics.add({ job: { dueAt: 0 }, response: { kind: 'committed' }, completedAt: 81.1 } as never)
  const { p99, max } = statistics.summary({ elapsedMs: 100 } as never).latencyMs
  expect(p99).toBeLessThanOrEqual(max)
  expect(max).toBeCloseTo(81.1, 0)
})
