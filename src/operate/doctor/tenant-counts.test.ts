import { expect, test } from 'vitest'
import { TenantCounts } from './tenant-counts.ts'

test('reports the busiest tenant among many quiet tenants, with its overload and rate-limit refusals', () => {
  const counts = new TenantCounts(() => 0)
  for (let number = 0; number < 5_000; number++) {
    counts.recordAdmitted(`quiet-${number}`)
    if (number % 10 === 0) counts.recordAdmitted('greedy')
  }
  counts.recordRefused('greedy', 'queue-slow')
  counts.recordRefused('greedy', 'rate-limited')
  counts.recordRefused('greedy', 'input-invalid')

  expect(counts.read(1)).toMatchObject({ refused: 2, limited: 1, greediest: [{ tenant: 'greedy', taken: 500, refused: 2 }] })
  expect(counts.read(10_000).greediest.length).toBeLessThanOrEqual(1_000)
})

test('stops reporting a flood of commands ten seconds after it ends', () => {
  let now = 0
  const counts = new TenantCounts(() => now)
  counts.recordRefused('greedy', 'overloaded')
  const after = (ms: number) => {
    now += ms
    return counts.read(5)
  }

  expect(after(5_000)).toMatchObject({ overMs: 5_000, refused: 1 })
  expect(after(5_000)).toEqual({ overMs: 5_000, refused: 0, limited: 0, greediest: [] })
})

test('counts the commands that arrive right after a long stall', () => {
  let now = 0
  const counts = new TenantCounts(() => now)
  now = 12_000
  counts.recordAdmitted('late')

  expect(counts.read(1).greediest).toEqual([{ tenant: 'late', taken: 1, refused: 0 }])
})
