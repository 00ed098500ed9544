/**
 * Remembers when each tag (`tags.ts`) last changed, in constant memory. A *version* is the number of changes so far.
 *
 * A live result keeps its reads, and the version at which its load began. It is stale if the history has a later change
 * that may affect one of the reads. So a write during the load counts, although the reads were not yet known.
 */
import type { Change, Read, Tag } from './tags.ts'

/** Value tags share this many slots. A power of two. */
const slotCount = 2 ** 18

interface TableHistory {
  readonly changedAt: number
  /** For each column that the last change has covered: the last change that has not. */
  readonly uncoveredAt: ReadonlyMap<Tag, number>
}

export class ChangeHistory {
  version = 0
  readonly #tables = new Map<Tag, TableHistory>()
  #valuesChangedAt: Float64Array | null = null

  add({ tables, values }: Change): void {
    const version = ++this.version
    for (const [table, columns] of tables) {
      const last = this.#tables.get(table)
      const uncoveredAt = new Map(columns.map((column) => [column, last?.uncoveredAt.get(column) ?? last?.changedAt ?? 0]))
      this.#tables.set(table, { changedAt: version, uncoveredAt })
    }
    for (const value of values) {
      this.#valuesChangedAt ??= new Float64Array(slotCount)
      this.#valuesChangedAt[value & (slotCount - 1)] = version
    }
  }

  hasChanged(reads: readonly Read[], since: number): boolean {
    if (since === this.version) return false
    const isWritten = (value: Tag): boolean => (this.#valuesChangedAt?.[value & (slotCount - 1)] ?? 0) > since
    return reads.some(([tag, equalities]) => {
      const table = this.#tables.get(tag)
      if (table === undefined || table.changedAt <= since) return false
      return equalities.every(([column, values]) => (table.uncoveredAt.get(column) ?? table.changedAt) > since || values.some(isWritten))
    })
  }
}
