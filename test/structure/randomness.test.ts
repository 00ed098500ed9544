/**
 * A given commit must always run the same tests, so tests derive their randomness from `testSeed`. Tests may use
 * `randomUUID` for unique names.
 */
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { testSeed } from '../support/random-seed.ts'
import { filesOf } from './tree.ts'

const isTestCode = (name: string): boolean =>
  /\.(ts|mjs|cjs)$/.test(name) && (name.startsWith('test/') || /\.test\.ts$|^src\/\w+\/(?:testing|dev-servers)\//.test(name))

/** The simulation is exempt, because it replaces `Math.random` with a seeded generator. */
const isExempt = (name: string): boolean => name.startsWith('test/simulation/') || name === 'test/structure/randomness.test.ts'

test('no test takes random numbers from Math.random, from randomInt or from the clock', () => {
  const files = ['src', 'test', 'bench', 'examples', 'scripts'].flatMap(filesOf).filter(({ name }) => isTestCode(name) && !isExempt(name))
  expect(files.length).toBeGreaterThan(500)
  const unseeded =
    /Math\.random|import \{[^}]*\brandomInt\b[^}]*\} from 'node:crypto'|\.now\(\) *%|(seed\w* *[=:]|createRandom\().*\.now\(\)/i
  expect(files.filter(({ text }) => unseeded.test(text)).map(({ name }) => name)).toEqual([])
})

test('a property test without an explicit seed uses the seed of the test run', async () => {
  expect(await fc.sample(fc.integer(), { numRuns: 20 })).toEqual(await fc.sample(fc.integer(), { seed: testSeed, numRuns: 20 }))
})
