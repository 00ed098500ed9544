/**
 * Finds the watched results that a change may affect (`tags.ts`), without looking at the others. The reads of one table
 * with equalities on the same columns form a *group*, which has an index of values for each column.
 */
import type { Change, Equality, Read, Tag } from './tags.ts'

interface WatchedRead {
  readonly equalities: readonly Equality[]
  readonly notify: () => void
}

interface Group {
  readonly all: Set<WatchedRead>
  readonly byColumn: ReadonlyMap<Tag, Map<Tag, Set<WatchedRead>>>
}

export class WatchedReads {
  /** By table, and then by the columns. An empty group stays, because the code of the queries bounds their number. */
  readonly #groups = new Map<Tag, Map<string, Group>>()

  /** Calls `onChange` once, at the first change that may affect a read. Returns a function that cancels the call. */
  watch(reads: readonly Read[], onChange: () => void): () => void {
    const notify = (): void => {
      cancel()
      onChange()
    }
    const added = reads.map(([table, equalities]) => ({ group: this.#groupOf(table, equalities), read: { equalities, notify } }))
    const cancel = (): void => {
      for (const { group, read } of added.splice(0)) remove(group, read)
    }
    for (const { group, read } of added) add(group, read)
    return cancel
  }

  notify({ tables, values }: Change): void {
    const affected = new Set<() => void>()
    for (const [table, covered] of tables) {
      const isMet = ([column, wanted]: Equality): boolean => !covered.includes(column) || wanted.some((value) => values.has(value))
      for (const group of this.#groups.get(table)?.values() ?? [])
        for (const reads of candidatesIn(group, covered, values))
          for (const { equalities, notify } of reads) if (equalities.every(isMet)) affected.add(notify)
    }
    for (const notify of affected) notify()
  }

  #groupOf(table: Tag, equalities: readonly Equality[]): Group {
    const columns = equalities.map(([column]) => column)
    const create = (): Group => ({ all: new Set(), byColumn: new Map(columns.map((column) => [column, new Map()])) })
    return this.#groups.getOrInsertComputed(table, () => new Map()).getOrInsertComputed(columns.join(), create)
  }
}

function add({ all, byColumn }: Group, read: WatchedRead): void {
  all.add(read)
  for (const [column, values] of read.equalities)
    for (const value of values) (byColumn.get(column) as Map<Tag, Set<WatchedRead>>).getOrInsertComputed(value, () => new Set()).add(read)
}

function remove({ all, byColumn }: Group, read: WatchedRead): void {
  all.delete(read)
  for (const [column, values] of read.equalities)
    for (const value of values) {
      const reads = byColumn.get(column)?.get(value)
      if (reads?.delete(read) && reads.size === 0) byColumn.get(column)?.delete(value)
    }
}

/** Uses the covered column that leaves the fewest reads. */
function candidatesIn({ all, byColumn }: Group, covered: readonly Tag[], values: ReadonlySet<Tag>): Set<WatchedRead>[] {
  let best = { sets: [all], size: all.size }
  for (const [column, byValue] of byColumn) {
    if (best.size === 0 || !covered.includes(column)) continue
    const sets = [...values].flatMap((value) => byValue.get(value) ?? [])
    const size = sets.reduce((sum, set) => sum + set.size, 0)
    if (size < best.size) best = { sets, size }
  }
  return best.sets
}
