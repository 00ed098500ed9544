/**
 * Lets a test file have more cases and rounds in the nightly tier, `npm run test:all`, than in CI. That tier sets
 * HEADRACE_CASES=all. Which cases run never depends on the seed.
 */
const setting = process.env['HEADRACE_CASES'] || undefined
if (setting !== undefined && setting !== 'all') throw new Error(`HEADRACE_CASES must be "all" or unset, but is "${setting}".`)

export const isNightly = setting === 'all'

/** Returns the cases in the nightly tier, and no case in CI. */
export const nightly = <T>(cases: readonly T[]): readonly T[] => (isNightly ? cases : [])

/** Returns how often a test repeats something: `some` times in CI, and `all` times in the nightly tier. */
export const repeatCount = ({ some, all }: { readonly some: number; readonly all: number }): number => (isNightly ? all : some)
