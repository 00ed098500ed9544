import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import type { Ownership } from '../home/cluster-contract.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { NodeReadiness } from './node-readiness.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

function node() {
  const home = { owner: 'a', batch: 1, answers: true, lacks: null as string | null }
  const readiness = new NodeReadiness({
    self: 'a',
    heartbeatError: () => null,
    ownerProblem: () => null,
    checkPrerequisites: async () => {
      if (home.lacks !== null) throw new Error(home.lacks)
    },
  })
  readiness.start(new Lifetime())
  /**
   * Advances the clock by `ms`, with a heartbeat every 200 ms while home responds. Returns the distinct readiness
   * reasons that the node reported.
   */
  const reasonsWithin = async (ms: number): Promise<(string | null)[]> => {
    const reasons = new Set<string | null>()
    for (let left = ms; left > 0; left -= 200) {
      if (home.answers) readiness.observe({ ownership: { node: home.owner } as Ownership, batch: home.batch, nodes: [] })
      await vi.advanceTimersByTimeAsync(200)
      reasons.add(readiness.reason)
    }
    return [...reasons]
  }
  return { home, readiness, says: reasonsWithin }
}

test('a node stays ready if home does not respond for two seconds, but not after three seconds', async () => {
  const { home, says: reasonsWithin } = node()
  for (let phase = 0; phase < 5; phase++) {
    home.answers = true
    expect(await reasonsWithin(200)).toEqual([null])
    home.answers = false
    expect(await reasonsWithin(2_000)).toEqual([null])
  }
  expect((await reasonsWithin(1_000)).at(-1)).toBe('Home does not respond.')
})

test('a node stays ready after an isolated owner failure', async () => {
  const { readiness, says: reasonsWithin } = node()
  for (let time = 0; time < 5; time++) {
    readiness.recordOwnerFailure(new Error('Lost.'))
    expect(await reasonsWithin(3_000)).toEqual([null])
  }
})

test.each([{ lacks: null }, { batch: 2 }, { owner: 'b' }])(
  'a missing prerequisite of the owner is reported without any command, until home changes to %o',
  async (change) => {
    const { home, readiness, says: reasonsWithin } = node()
    await reasonsWithin(200)
    home.lacks = 'No grant.'
    readiness.recordOwnerFailure(new Error('Denied.'))
    await reasonsWithin(4_000)
    expect(await reasonsWithin(10_000)).toEqual(['The owner keeps failing: No grant.'])
    Object.assign(home, change)
    expect((await reasonsWithin(1_200)).at(-1)).toBeNull()
    expect(readiness.localProblem).toBeUndefined()
  },
)
