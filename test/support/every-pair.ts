/** Reduces a test matrix of three or more dimensions to the cases that are needed for pairwise testing. */

/**
 * Returns some of the cases, in their order. Every two values that occur together in a case also occur together in a
 * returned case. `valuesOf` returns the value of each dimension.
 */
export function everyPair<Case>(cases: readonly Case[], valuesOf: (each: Case) => readonly (string | number)[]): Case[] {
  const pairs = cases.map((each) => {
    const values = valuesOf(each).map((value, dimension) => `${dimension}:${value}`)
    return values.flatMap((first, index) => values.slice(index + 1).map((second) => `${first}\n${second}`))
  })
  const missing = new Set(pairs.flat())
  const chosen = new Set<number>()
  while (missing.size > 0) {
    const gains = pairs.map((own) => own.filter((pair) => missing.has(pair)).length)
    const best = gains.indexOf(Math.max(...gains))
    chosen.add(best)
    for (const pair of pairs[best] ?? []) missing.delete(pair)
  }
  return cases.filter((_, index) => chosen.has(index))
}
