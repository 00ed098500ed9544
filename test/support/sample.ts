/**
 * Chooses how many cases of a large test run. The choice depends only on the test seed, and therefore on the commit.
 *
 * HEADRACE_CASES=all runs every case and every repetition. HEADRACE_CASES=fixed skips all sampled cases, so only the
 * cases that run on every commit remain.
 */
import { createRandom } from '../../src/std/random.ts'
import { testSeed } from '../../src/testing/random-seed.ts'

const casesSetting = process.env['HEADRACE_CASES'] || undefined
if (casesSetting !== undefined && casesSetting !== 'all' && casesSetting !== 'fixed')
  throw new Error(`HEADRACE_CASES must be "all" or "fixed", but is "${casesSetting}". To repeat a sample, set HEADRACE_SEED.`)

/** Returns a sample of `count` cases. If a case must run on every commit, keep it out of the sampled list. */
export function sampled<T>(cases: readonly T[], count: number): readonly T[] {
  if (casesSetting === 'all' || cases.length <= count) return cases
  return casesSetting === 'fixed' ? [] : createRandom(testSeed).shuffle(cases).slice(0, count)
}

/** Returns one case on a third of the commits, and none on the others. It is meant for slow variants of a case that always runs. */
export function sampledRarely<T>(cases: readonly T[]): readonly T[] {
  // The length spreads the lists over different commits.
  return sampled(cases, (testSeed + cases.length) % 3 === 0 ? 1 : 0)
}

/** Returns the timeout of a test that takes much longer with HEADRACE_CASES=all, in milliseconds. */
export function timeoutOfMinutes(minutes: { readonly some: number; readonly all: number }): number {
  return repeatCount(minutes) * 60_000
}

/** Returns how often a test repeats something: `some` times, or `all` times with HEADRACE_CASES=all. */
export function repeatCount({ some, all }: { readonly some: number; readonly all: number }): number {
  return casesSetting === 'all' ? all : some
}
