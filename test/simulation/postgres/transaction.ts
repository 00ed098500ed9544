/** The state of an open transaction in the simulated PostgreSQL: its uncommitted changes and its locks. */
import type { Row } from './wire.ts'

export class SqlError extends Error {
  readonly code: string
  readonly constraint: string | undefined
  constructor(code: string, message: string, constraint?: string) {
    super(message)
    this.code = code
    this.constraint = constraint
  }
}

export type Key = string | number
export type Settings = Map<string, number>

export class Transaction {
  readonly host: string
  /** True if the transaction was started by a statement without BEGIN. */
  isImplicit: boolean
  failed = false
  /**
   * The function that makes the transaction's COMMIT, PREPARE or ROLLBACK PREPARED take effect. It is set only while
   * that statement is being written to disk.
   */
  pendingEnd: (() => void) | null = null
  /** True if the commit does not wait for the disk. A crash soon after the commit may then undo the transaction. */
  isAsyncCommit = false
  /** The names of all row locks that the transaction holds. `sharedRowLocks` lists the locks that it requested in shared mode. */
  readonly locks = new Set<string>()
  readonly sharedRowLocks = new Set<string>()
  /** The advisory locks that the transaction holds in shared mode. */
  readonly sharedAdvisoryLocks = new Set<string>()
  readonly settings: Settings = new Map()
  savepoint = 0
  changes = new Map<string, Map<Key, Row | null>>()
  readonly #journal: [table: string, key: Key, row: Row | null][] = []

  constructor(host: string, isImplicit: boolean) {
    this.host = host
    this.isImplicit = isImplicit
  }

  write(table: string, key: Key, row: Row | null): void {
    this.#journal.push([table, key, row])
    this.#put(table, key, row)
  }

  setSavepoint(): void {
    this.savepoint = this.#journal.length
  }

  rollbackToSavepoint(): void {
    this.failed = false
    this.#journal.length = this.savepoint
    this.changes = new Map()
    for (const [table, key, row] of this.#journal) this.#put(table, key, row)
  }

  #put(table: string, key: Key, row: Row | null): void {
    const rows = this.changes.get(table)
    if (rows === undefined) this.changes.set(table, new Map([[key, row]]))
    else rows.set(key, row)
  }
}
