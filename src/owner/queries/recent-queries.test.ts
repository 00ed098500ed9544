import { expect, it } from 'vitest'
import { RecentQueries } from './recent-queries.ts'

it('lists the queries of the last minute, slowest first', () => {
  const recent = new RecentQueries(0)
  recent.record('fast', 1_000, 1, true)
  recent.record('slow', 1_000, 300, false)
  recent.record('slow', 15_000, 100, true)

  expect(recent.list(20_000)).toEqual([
    { query: 'slow', perSecond: 0.1, meanMs: 200, maxMs: 300, failed: 1 },
    { query: 'fast', perSecond: 0.05, meanMs: 1, maxMs: 1, failed: 0 },
  ])
  expect(recent.list(60_000)).toEqual([{ query: 'slow', perSecond: 0.02, meanMs: 100, maxMs: 100, failed: 0 }])
})
