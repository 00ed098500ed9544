/** Gives the seed of the run to every property test that has no seed of its own. */
import fc from 'fast-check'
import { testSeed } from '../../src/testing/seed.ts'

fc.configureGlobal({ seed: testSeed })
