/**
 * Checks that this build still provides the whole public API of each release. If this test fails, restore what the
 * failure names. Add an entry to `<release>/surface/exceptions.txt`, with a reason, only for something that was removed
 * for safety, or for a wrong result that was corrected.
 */
import { beforeAll, expect, test } from 'vitest'
import { root } from '../structure/tree.ts'
import { releases } from './releases.ts'
import { complaints } from './surface/exceptions.ts'
import { factBreaks, type Facts, factsOf } from './surface/facts.ts'
import { recorded } from './surface/recorded.ts'
import { typeBreaks } from './surface/types.ts'

let today: Facts
beforeAll(async () => {
  today = await factsOf(root)
})

test.each(releases)('the public API of %s is still available', (release) => {
  const { types, facts, exceptions } = recorded(release)
  const breaks = [...typeBreaks(types, root, exceptions), ...factBreaks(facts, today)]
  expect(complaints(release, breaks, exceptions).join('\n')).toBe('')
})
