import { expect, test } from 'vitest'
import { planPartitions } from './partition-capacity.ts'

const assumptions = {
  ownerPerSecond: 10_000,
  plannedOwnerPerSecond: 5_000,
  edgePerSecond: 20_000,
  serverPerSecond: 200_000,
  utilization: 0.5,
  cores: 16,
  partitionsMax: 256,
}

test.each([
  [5_000, { ok: true, needed: 1, nodes: 1, edgesPerNode: 1, servers: 1, connectionsPerServer: 6 }],
  [5_001, { ok: true, needed: 2 }],
  [100_000, { ok: true, needed: 20, nodes: 2, edgesPerNode: 5, servers: 1, connectionsPerServer: 20 * 4 + 2 * 2 }],
  [1_000_000, { ok: true, needed: 200, nodes: 20, edgesPerNode: 5, servers: 10, connectionsPerServer: 20 * (4 + 20 * 2) }],
  [2_048_000, { ok: true, needed: 256, eachPerSecond: 8_000 }],
  [2_560_000, { ok: false, needed: 256 }],
])('plans the partitions, nodes, servers and connections for %i commands a second', (perSecond, expected) => {
  expect(planPartitions(perSecond, assumptions)).toMatchObject(expected)
})

test('lists the limits in the order in which a growing app reaches them', () => {
  expect(planPartitions(1, { ...assumptions, serverPerSecond: 50_000 }).limits).toEqual([
    { name: 'owner', perSecond: 10_000 },
    { name: 'server', perSecond: 50_000 },
    { name: 'connections', perSecond: 22 * 5_000 },
    { name: 'partitions', perSecond: 2_560_000 },
  ])
})
