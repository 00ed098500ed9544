/**
 * Chooses how much of a large test runs. The choice depends only on the seed, and so on the commit.
 *
 * HEADRACE_CASES=all runs every case and every round. HEADRACE_CASES=fixed runs no sampled case, which leaves
 * the cases that run on every commit.
 */
import { createRandom } from '../../src/std/random.ts'
import { testSeed } from '../../src/testing/seed.ts'

const casesSetting = process.env['HEADRACE_CASES'] || undefined
if (casesSetting !== undefined && casesSetting !== 'all' && casesSetting !== 'fixed')
  throw new Error(`HEADRACE_CASES must be "all" or "fixed", but is "${casesSetting}". To repeat a sample, set HEADRACE_SEED.`)

/** Returns `count` of the cases. Keep a case that must run on every commit outside of the list. */
export function sampled<T>(cases: readonly T[], count: number): readonly T[] {
  if (casesSetting === 'all' || cases.length <= count) return cases
  return casesSetting === 'fixed' ? [] : createRandom(testSeed).shuffle(cases).slice(0, count)
}

/** Returns how often a test repeats something: `some` times, or `all` times with HEADRACE_CASES=all. */
export function repeatCount({ some, all }: { readonly some: number; readonly all: number }): number {
  return casesSetting === 'all' ? all : some
}
