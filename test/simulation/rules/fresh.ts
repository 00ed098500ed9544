/**
 * Checks that queries are never stale, on any node. A query must not return a lower count than any command result
 * reported before the query started. It also must not return a higher count than the database contains.
 *
 * A failover of a server other than home does not clear the caches (see docs/engines/postgres.md). A query may return
 * a count that such a server has lost, but only until the next command for that counter has returned its result.
 */
import type { MakeRule, Read } from './rule.ts'

type Counts = Map<string, number>

const countOf = (counts: ReadonlyMap<string, number>, key: string | null): number =>
  key === null ? [...counts.values()].reduce((sum, n) => sum + n, 0) : (counts.get(key) ?? 0)

export const fresh: MakeRule = (violated) => {
  const known: Counts = new Map()
  /** The committed counter values, or null if commits are not reported to the rules in this run. */
  let stored: Counts | null = null
  /** The lost counts that may still be cached, each with the count to which the server went back. */
  const undone = new Map<string, { readonly cached: number; readonly backTo: number }>()
  let bounds = new WeakMap<Read, { readonly before: number; readonly undone: typeof undone }>()
  return {
    resultReturned({ key }, n) {
      known.set(key, Math.max(known.get(key) ?? 0, n))
      if (n > (undone.get(key)?.backTo ?? n)) undone.delete(key)
    },
    readStarted: (read) => bounds.set(read, { before: countOf(known, read.key), undone: new Map(undone) }),
    readFinished(read, n) {
      const bound = bounds.get(read)
      // The query started before a database failover, so its result is not checked.
      if (bound === undefined) return
      const description = `${read.node} says ${n} for ${read.key ?? 'all'}`
      if (n < bound.before) violated(`${description}, and ${bound.before} was known before it was asked`)
      if (stored === null) return
      const highest = new Map(stored)
      for (const [key, { cached }] of bound.undone) highest.set(key, Math.max(cached, countOf(stored, key)))
      if (n > countOf(highest, read.key)) violated(`${description}, and the database has ${countOf(stored, read.key)}`)
    },
    committed({ changes }) {
      stored ??= new Map()
      for (const [key, row] of changes.get('counter') ?? []) stored.set(String(key), Number(row?.['n'] ?? 0))
    },
    lost({ server, counters }) {
      bounds = new WeakMap()
      for (const [key, n] of server === 'home' ? [] : (stored ?? [])) {
        const backTo = countOf(counters, key)
        if (backTo < n) undone.set(key, { cached: Math.max(n, undone.get(key)?.cached ?? 0), backTo })
      }
      stored = new Map(counters)
      for (const [key, n] of known) known.set(key, Math.min(n, counters.get(key) ?? 0))
    },
  }
}
