/** All tests of the folder above once more, with the short way. */
import { readdirSync } from 'node:fs'
import { afterAll, beforeAll, describe } from 'vitest'
import { way } from '../way.ts'

beforeAll(() => {
  way.isShort = true
})
afterAll(() => {
  way.isShort = false
})

const folder = new URL('..', import.meta.url)
// Under a name of its own: this worker may have loaded the file before.
for (const file of readdirSync(folder).filter((name) => name.endsWith('.test.ts')))
  describe(file, async () => void (await import(`${new URL(file, folder).pathname}?short`)))
