/** Makes every property test without an explicit seed use the seed of the test run. */
import * as fc from 'fast-check'
import { testSeed } from './random-seed.ts'

fc.configureGlobal({ seed: testSeed })
