/**
 * Reruns the tests of `test/http` on the fast path. The test files for commands, untrusted input and live queries always run, and
 * the other files are sampled.
 */
import { readdirSync } from 'node:fs'
import { afterAll, beforeAll, describe } from 'vitest'
import { sampled } from '../../support/sample.ts'
import { pathSelection } from '../path-selection.ts'

beforeAll(() => {
  pathSelection.usesFastPath = true
})
afterAll(() => {
  pathSelection.usesFastPath = false
})

const folder = new URL('..', import.meta.url)
const fixed = ['commands.test.ts', 'bad-input.test.ts', 'identify.test.ts', 'untrusted-clients.test.ts', 'watch.test.ts']
const others = readdirSync(folder).filter((name) => name.endsWith('.test.ts') && !fixed.includes(name))
// The query string forces a new import, because this test worker may already have loaded the file.
for (const file of [...fixed, ...sampled(others.toSorted(), 2)])
  describe(file, async () => void (await import(`${new URL(file, folder).pathname}?fast-path`)))
