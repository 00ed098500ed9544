/** A part of the cases, or of the rounds, of a test that would take too long whole. HEADRACE_CASES=all takes the whole. */
import { createRandom } from '../../src/std/random.ts'

const given = process.env['HEADRACE_CASES']
/** One for all samples of a file, so that one command takes them all again. */
const seed = given === undefined ? Date.now() % 1_000_000 : Number(given)

/** So many of the cases, chosen by a seed, which is printed with the command that takes the same ones again. */
export function sampled<T>(cases: readonly T[], count: number, file: string): readonly T[] {
  if (given === 'all' || cases.length <= count) return cases
  console.info(
    `${count} of ${cases.length} cases. The same again: HEADRACE_CASES=${seed} npm test -- ${file}; every case: HEADRACE_CASES=all`,
  )
  return createRandom(seed).shuffle(cases).slice(0, count)
}

/** How often a test repeats something: `some` times, or `all` times with HEADRACE_CASES=all. */
export function rounds({ some, all }: { readonly some: number; readonly all: number }): number {
  return given === 'all' ? all : some
}
