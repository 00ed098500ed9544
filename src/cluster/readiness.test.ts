import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import type { Ownership } from '../home/cluster-contract.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Readiness } from './readiness.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

function node() {
  const home = { owner: 'a', batch: 1, answers: true, lacks: null as string | null }
  const readiness = new Readiness({
    self: 'a',
    missed: () => null,
    ownerTrouble: () => null,
    tryNeeds: async () => {
      if (home.lacks !== null) throw new Error(home.lacks)
    },
  })
  readiness.start(new Lifetime())
  /** What the node says in so many milliseconds, with a sign of life every 200. */
  const says = async (ms: number): Promise<(string | null)[]> => {
    const reasons = new Set<string | null>()
    for (let left = ms; left > 0; left -= 200) {
      if (home.answers) readiness.heard({ ownership: { node: home.owner } as Ownership, batch: home.batch, nodes: [] })
      await vi.advanceTimersByTimeAsync(200)
      reasons.add(readiness.reason)
    }
    return [...reasons]
  }
  return { home, readiness, says }
}

test('a home that is silent for two seconds does not show, and one that is silent for three does', async () => {
  const { home, says } = node()
  for (let phase = 0; phase < 5; phase++) {
    home.answers = true
    expect(await says(200)).toEqual([null])
    home.answers = false
    expect(await says(2_000)).toEqual([null])
  }
  expect((await says(1_000)).at(-1)).toBe('Home does not respond.')
})

test('one owner that fails does not show', async () => {
  const { readiness, says } = node()
  for (let time = 0; time < 5; time++) {
    readiness.ownerFailed(new Error('Lost.'))
    expect(await says(3_000)).toEqual([null])
  }
})

test.each([{ lacks: null }, { batch: 2 }, { owner: 'b' }])('what an owner lacks shows without any command, until %o', async (change) => {
  const { home, readiness, says } = node()
  await says(200)
  home.lacks = 'No grant.'
  readiness.ownerFailed(new Error('Denied.'))
  await says(4_000)
  expect(await says(10_000)).toEqual(['The owner keeps failing: No grant.'])
  Object.assign(home, change)
  expect((await says(1_200)).at(-1)).toBeNull()
  expect(readiness.told).toBeUndefined()
})
