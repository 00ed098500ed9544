/** Runs the tests of the folder above again, on the fast path. The files on commands and on untrusted input always run. */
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
const fixed = ['commands.test.ts', 'bad-input.test.ts', 'identify.test.ts', 'untrusted-clients.test.ts']
const others = readdirSync(folder).filter((name) => name.endsWith('.test.ts') && !fixed.includes(name))
// Under a name of its own: this worker may have loaded the file before.
for (const file of [...fixed, ...sampled(others.toSorted(), 2)])
  describe(file, async () => void (await import(`${new URL(file, folder).pathname}?fast-path`)))
