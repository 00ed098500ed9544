import { describe, expect, test } from 'vitest'
import type { PartitionCounts } from './contract.ts'
import { groupRows, type DepthSample, partitionRows } from './depth-sampling.ts'

const counts = (fields: Partial<PartitionCounts>): PartitionCounts => ({
  partition: 0,
  depth: 0,
  delayed: 0,
  dead: 0,
  oldestPublishedAt: null,
  acknowledged: 0,
  epoch: 0,
  leases: 0,
  ...fields,
})

const seen = (at: number, ...partitions: readonly PartitionCounts[]): DepthSample => ({
  groups: [{ topic: 't', group: 'g', paused: false, at, partitions }],
})

describe('queue rates', () => {
  const before = seen(1_000, counts({ depth: 10, acknowledged: 100 }), counts({ partition: 1, depth: 5, acknowledged: 7 }))
  const after = seen(3_000, counts({ depth: 14, acknowledged: 130 }), counts({ partition: 1, depth: 1, acknowledged: 11 }))

  test('are computed from the difference between two samples, and are summed over partitions', () => {
    const rows = partitionRows(after, before)
    expect(rows).toMatchObject([
      { partition: 0, inPerSecond: 17, outPerSecond: 15, growthPerSecond: 2 },
      { partition: 1, inPerSecond: 0, outPerSecond: 2, growthPerSecond: -2 },
    ])
    expect(groupRows(rows)).toMatchObject([{ depth: 15, inPerSecond: 17, outPerSecond: 17, growthPerSecond: 0 }])
  })

  test('include only the growth if the engine does not report the acknowledgements of other processes', () => {
    const silent = ({ groups }: DepthSample): DepthSample => ({
      groups: groups.map((group) => ({ ...group, partitions: group.partitions.map((each) => ({ ...each, acknowledged: null })) })),
    })
    expect(groupRows(partitionRows(silent(after), silent(before)))).toMatchObject([
      { inPerSecond: null, outPerSecond: null, growthPerSecond: 0 },
    ])
  })

  test('are unknown after only one sample, and for a group that is missing from the previous sample', () => {
    const unknown = { inPerSecond: null, outPerSecond: null, growthPerSecond: null }
    expect(groupRows(partitionRows(after, null))).toMatchObject([unknown])
    expect(groupRows(partitionRows(after, { groups: [] }))).toMatchObject([unknown])
  })
})

test('a group reports the age of its oldest message, and counts the partitions that have a consumer', () => {
  const hourAgo = Date.now() - 3_600_000
  const rows = partitionRows(
    seen(0, counts({ depth: 1, oldestPublishedAt: hourAgo, leases: 1 }), counts({ partition: 1, depth: 1, oldestPublishedAt: Date.now() })),
    null,
  )
  const [row] = groupRows(rows)
  expect(row?.oldestAgeMs).toBeGreaterThanOrEqual(3_600_000)
  expect(row).toMatchObject({ partitions: 2, leased: 1, depth: 2 })
})
