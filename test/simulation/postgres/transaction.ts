/** What a transaction has changed and holds, until it ends. */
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
  /** One statement alone, without BEGIN. */
  isImplicit: boolean
  failed = false
  /** While its end is on its way to the disk: what that makes true. */
  pendingEnd: (() => void) | null = null
  /** Its commit does not wait for the disk: a crash soon after it may take it back. */
  isAsyncCommit = false
  /** The rows that it has, and those of them that it shares. */
  readonly locks = new Set<string>()
  readonly sharedRowLocks = new Set<string>()
  /** Advisory locks that others may have too. */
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
