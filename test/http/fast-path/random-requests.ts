/** Compares the fast path with Fastify on random visits. A visit is the sequence of writes that a client makes on one connection. */
import { isDeepStrictEqual } from 'node:util'
import { expect } from 'vitest'
import { visitOf } from './requests.ts'
import { openServerPair, tightLimits } from './both-paths.ts'

/**
 * Runs random visits with consecutive seeds, starting at `first`, while `shouldContinue` returns true. Fails at the
 * first visit on which the two servers differ, and reports its seed.
 */
export async function compareRandomVisits(first: number, shouldContinue: (visits: number) => boolean): Promise<void> {
  const pairs = [
    await openServerPair(),
    await openServerPair({}, true),
    await openServerPair(tightLimits),
    await openServerPair(tightLimits, true),
  ]
  let visits = 0
  for (; shouldContinue(visits); visits++) {
    const seed = first + visits
    const visit = visitOf(seed)
    const [standard, fast] = await (pairs[seed % pairs.length] as (typeof pairs)[number]).compare(visit)
    if (!isDeepStrictEqual(fast, standard))
      expect(
        fast,
        `HEADRACE_SEED=${seed}: ${JSON.stringify(visit)
          .replace(/(.)\1{40,}/g, '$1…')
          .slice(0, 3_000)}`,
      ).toEqual(standard)
  }
  const count = (side: 'standard' | 'fast'): number => pairs.reduce((sum, pair) => sum + pair[side].readByNode, 0)
  const share = 1 - count('fast') / count('standard')
  expect(share, 'the share of requests that took the fast path').toBeGreaterThan(0.3)
}
