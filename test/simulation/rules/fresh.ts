/**
 * Checks that queries are never stale, on any node. A query must not return a lower count than any command result
 * reported before the query started. It also must not return a higher count than the database contains.
 */
import type { MakeRule, Read } from './rule.ts'

type Counts = Map<string, number>

const countOf = (counts: Counts, key: string | null): number =>
  key === null ? [...counts.values()].reduce((sum, n) => sum + n, 0) : (counts.get(key) ?? 0)

export const fresh: MakeRule = (violated) => {
  const known: Counts = new Map()
  /** The committed counter values, or null if commits are not reported to the rules in this run. */
  let stored: Counts | null = null
  let lowerBounds = new WeakMap<Read, number>()
  return {
    resultReturned: ({ key }, n) => known.set(key, Math.max(known.get(key) ?? 0, n)),
    readStarted: (read) => lowerBounds.set(read, countOf(known, read.key)),
    readFinished(read, n) {
      const before = lowerBounds.get(read)
      // The query started before a database failover, so its result is not checked.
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
