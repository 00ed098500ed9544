/** Random visits of both ways. */
import { isDeepStrictEqual } from 'node:util'
import { expect } from 'vitest'
import { visitOf } from './requests.ts'
import { openSides, tight } from './both-paths.ts'

/** Visits from the seed `first` on, while `goesOn`. Fails at the first that differs, with its seed. */
export async function compareByChance(first: number, goesOn: (visits: number) => boolean): Promise<void> {
  const pairs = [await openSides(), await openSides({}, true), await openSides(tight), await openSides(tight, true)]
  let visits = 0
  for (; goesOn(visits); visits++) {
    const seed = first + visits
    const visit = visitOf(seed)
    const [long, short] = await (pairs[seed % pairs.length] as (typeof pairs)[number]).compare(visit)
    if (!isDeepStrictEqual(short, long))
      expect(
        short,
        `HEADRACE_SEED=${seed}: ${JSON.stringify(visit)
          .replace(/(.)\1{40,}/g, '$1…')
          .slice(0, 3_000)}`,
      ).toEqual(long)
  }
  const count = (side: 'long' | 'short'): number => pairs.reduce((sum, pair) => sum + pair[side].readByNode, 0)
  const share = 1 - count('short') / count('long')
  expect(share, 'the share of requests that went the short way').toBeGreaterThan(0.3)
}
