/**
 * Tracks which transactions of an ORM are open on a database object. They form a chain: the top level is the handler or
 * the query itself, and each level has at most one inner transaction.
 */
import type { ReadDatabase } from '../../databases/contract.ts'
import { ormTopLevels } from '../../databases/orm-contract.ts'

export class TransactionLevel {
  readonly depth: number
  inner: TransactionLevel | null = null
  isOpen = true
  readonly #outer: TransactionLevel | null
  readonly #end = Promise.withResolvers<void>()

  constructor(outer: TransactionLevel | null) {
    this.#outer = outer
    this.depth = outer === null ? 0 : outer.depth + 1
  }

  get ended(): Promise<void> {
    return this.#end.promise
  }

  openInner(): TransactionLevel {
    this.inner = new TransactionLevel(this)
    return this.inner
  }

  /** Ends this transaction and the transactions inside it, as the release of its savepoint does. */
  close(): void {
    if (!this.isOpen) return
    if (this.#outer !== null) this.#outer.inner = null
    const levels: TransactionLevel[] = [this]
    for (const level of levels) {
      if (level.inner !== null) levels.push(level.inner)
      level.inner = null
      level.isOpen = false
      level.#end.resolve()
    }
  }
}

/** All ORM clients on a database object share its top level. */
export function topLevelOf(database: ReadDatabase): TransactionLevel {
  const level = (ormTopLevels.get(database) as TransactionLevel | undefined) ?? new TransactionLevel(null)
  ormTopLevels.set(database, level)
  return level
}
