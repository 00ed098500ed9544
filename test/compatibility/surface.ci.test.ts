/**
 * Checks that this build still provides the public API of each release, apart from what that release has marked as
 * deprecated. If this test fails, restore what the failure names. The README lists the breaks that may get an entry in
 * `<release>/surface/exceptions.txt` instead.
 */
import { beforeAll, expect, test } from 'vitest'
import { root } from '../structure/tree.ts'
import { releasesWithPrograms } from './releases.ts'
import { complaints } from './surface/exceptions.ts'
import { factBreaks, type Facts, factsOf } from './surface/facts.ts'
import { recorded } from './surface/recorded.ts'
import { typeBreaks } from './surface/types.ts'

let today: Facts
beforeAll(async () => {
  today = await factsOf(root)
})

test.each(releasesWithPrograms)('the public API of %s is still available', (release) => {
  const { types, facts, exceptions } = recorded(release)
  const breaks = [...typeBreaks(types, root, exceptions), ...factBreaks(facts, today)]
  expect(complaints(release, breaks, exceptions).join('\n')).toBe('')
})
