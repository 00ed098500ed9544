/** Reruns the tests of `test/http` on the fast path. */
import { readdirSync } from 'node:fs'
import { afterAll, beforeAll, describe } from 'vitest'
import { pathSelection } from '../path-selection.ts'

beforeAll(() => {
  pathSelection.usesFastPath = true
})
afterAll(() => {
  pathSelection.usesFastPath = false
})

const folder = new URL('..', import.meta.url)
const files = readdirSync(folder).filter((name) => name.endsWith('.test.ts'))
// The query string forces a new import, because this test worker may already have loaded the file.
for (const file of files.toSorted())
  describe(file.replace(/\..*/, ''), async () => void (await import(`${new URL(file, folder).pathname}?fast-path`)))
