import { expect, it } from 'vitest'
import { computePlan } from './compute-capacity-plan.ts'

const rates = { nodePerSecond: 4_000, ownerPerSecond: 15_000, batches: null }

it('computes the number of nodes that are needed to serve the HTTP load', () => {
  expect(computePlan(rates, 2_800, 0.999).nodes.needed).toBe(1)
  expect(computePlan(rates, 2_801, 0.999).nodes.needed).toBe(2)
})

it('reports when no number of nodes is enough, because one owner applies all commands', () => {
  expect(computePlan(rates, 14_999, 0.999).ok).toBe(true)
  expect(computePlan(rates, 15_000, 0.999).ok).toBe(false)
  expect(computePlan({ ...rates, ownerPerSecond: null }, 15_000, 0.999)).toMatchObject({ ok: true, owner: null })
})

it('multiplies the availability of databases', () => {
  expect(computePlan(rates, null, 0.9).databases.map(({ available }) => Number(available.toFixed(4)))).toEqual([0.9, 0.81, 0.729, 0.6561])
})
