/** No query answers with less than what anybody knew before it was asked, on any node; nor with more than the database has. */
import type { MakeRule, Read } from './rule.ts'

type Counts = Map<string, number>

const countOf = (counts: Counts, key: string | null): number =>
  key === null ? [...counts.values()].reduce((sum, n) => sum + n, 0) : (counts.get(key) ?? 0)

export const fresh: MakeRule = (violated) => {
  const known: Counts = new Map()
  /** What is committed; null where nobody tells of that. */
  let stored: Counts | null = null
  let lowerBounds = new WeakMap<Read, number>()
  return {
    resultReturned: ({ key }, n) => known.set(key, Math.max(known.get(key) ?? 0, n)),
    readStarted: (read) => lowerBounds.set(read, countOf(known, read.key)),
    readFinished(read, n) {
      const before = lowerBounds.get(read)
      // It was asked before a failover.
      if (before === undefined) return
      const description = `${read.node} says ${n} for ${read.key ?? 'all'}`
      if (n < before) violated(`${description}, and ${before} was known before it was asked`)
      if (stored !== null && n > countOf(stored, read.key)) violated(`${description}, and the database has ${countOf(stored, read.key)}`)
    },
    committed({ changes }) {
      stored ??= new Map()
      for (const [key, row] of changes.get('counter') ?? []) stored.set(String(key), Number(row?.['n'] ?? 0))
    },
    lost({ counters }) {
      lowerBounds = new WeakMap()
      stored = new Map(counters)
      for (const [key, n] of known) known.set(key, Math.min(n, counters.get(key) ?? 0))
    },
  }
}
