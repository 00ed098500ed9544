/**
 * Refuses a handler that relies on a lock which cannot protect it. Above `read committed`, PostgreSQL reads from the batch's
 * snapshot, which may be older than a lock in another database. A call is *exposed* if it can miss a row that was committed in
 * between: a `find`, a read of a missing or `readOnly` row, a change of a row that is not locked, or a write with triggers.
 * SQLite's locks are safe, because they precede the snapshot.
 */
import type { Row } from '../../databases/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BoundTable } from './bound-table.ts'
import { type Binding, nameOf } from './bound-tables.ts'
import type { Write } from './row-writes.ts'

const keyOf = (table: BoundTable, row: Row): string => `${table.id} ${nameOf(table, row)}`

/** Follows one run of a handler. Each method returns the error that ends the run, or null. */
export class SnapshotCheck {
  /** The tables whose reads lock for this command. Another command of the batch must not change the verdict. */
  readonly #locking: ReadonlySet<BoundTable>
  /** For each table, the value of `MissingRows.lockCount` before its first lock. */
  readonly #firstLocks = new Map<BoundTable, number>()
  readonly #lockedKeys = new Set<string>()

  private constructor(bindings: readonly Binding[]) {
    const writable = bindings.filter(({ declared }) => declared.options.readOnly !== true && declared.database.engine !== 'sqlite')
    this.#locking = new Set(writable.map(({ table }) => table))
  }

  static forTables(bindings: readonly Binding[]): SnapshotCheck | null {
    return bindings.some(({ table }) => table.readsSnapshot && table.spansDatabases) ? new SnapshotCheck(bindings) : null
  }

  /** `key` is null for a `find`. The counts are those of the locks when the read was started, and now. */
  recordRead(table: BoundTable, key: Row | null, rows: readonly Row[], countAtStart: number, count: number): Error | null {
    if (key !== null && this.#lockedKeys.has(keyOf(table, key)) && rows.length === 0) return null
    if (!this.#locking.has(table) || rows.length === 0) return this.#expose(table, countAtStart)
    if (!this.#firstLocks.has(table)) this.#firstLocks.set(table, count)
    for (const row of key === null ? rows : [key, ...rows]) this.#lockedKeys.add(keyOf(table, row))
    return key === null ? this.#expose(table, countAtStart) : null
  }

  recordWrite({ shape: { table, createsRows, keepsPlace }, values }: Write): Error | null {
    if (createsRows) this.#lockedKeys.add(keyOf(table, values))
    const isExposed = (keepsPlace && table.schema.sideEffects !== null) || !this.#lockedKeys.has(keyOf(table, values))
    return isExposed ? this.#expose(table, Number.POSITIVE_INFINITY) : null
  }

  #expose(table: BoundTable, lockCount: number): Error | null {
    if (!table.readsSnapshot) return null
    const [locked] = [...this.#firstLocks].find(([{ database }, count]) => database !== table.database && count < lockCount) ?? []
    if (locked === undefined) return null
    return new HeadraceError(
      'table-misused',
      `The lock on '${locked.schema.name}' cannot protect the later use of '${table.schema.name}', because the database '${table.databaseName}' reads from an older snapshot. Use the isolation 'read committed' there, or read both with Promise.all if you need no protection.`,
    )
  }
}
