/**
 * Refuses a handler that relies on a lock which cannot protect it. Above `read committed`, PostgreSQL reads from the batch's
 * snapshot, which may be older than a lock. A call is *exposed* if it can miss a row that was committed in between: a
 * `find`, a read of a missing or `readOnly` row, a change of a row that is not locked, or a write with triggers.
 *
 * The database fails the batch only if the locked row has been updated since the snapshot. So the lock must be in the same
 * database. At `repeatable read`, the commands of several partitions must also update that row, to fail each other.
 * SQLite is locked before any snapshot is taken.
 */
import type { Row } from '../../databases/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BoundTable } from './bound-table.ts'
import { nameOf } from './declared-table-registry.ts'
import type { Write } from './row-writes.ts'

interface Lock {
  readonly table: BoundTable
  readonly rows: readonly Row[]
  /** The value of `MissingRows.lockCount` before this lock. */
  readonly count: number
  /** The table of an exposed call that has followed the lock, if the locked rows must be updated. */
  protects: BoundTable | null
}

const keyOf = (table: BoundTable, row: Row): string => `${table.id} ${nameOf(table, row)}`

/** Follows one run of a handler. Each method returns the error that ends the run, or null. */
export class SnapshotCheck {
  readonly #locks: Lock[] = []
  readonly #locked = new Set<string>()
  readonly #updated = new Set<string>()
  /** The stored key of each key that `get` has found, which may be spelled differently. */
  readonly #storedKeys = new Map<string, string>()

  /** `lockCounts` has the number of locks when the read was started, and now. `key` is null for a `find`. */
  recordRead(table: BoundTable, key: Row | null, rows: readonly Row[], [atStart, count]: [number, number]): Error | null {
    const isLock = table.isWritable && rows.length > 0
    if (isLock && (table.snapshot !== null || !table.isSerializable)) {
      this.#locks.push({ table, rows, count, protects: null })
      for (const row of rows) this.#locked.add(keyOf(table, row))
      if (key !== null) this.#storedKeys.set(keyOf(table, key), keyOf(table, rows[0] as Row))
    }
    return isLock && key !== null ? null : this.#expose(table, atStart)
  }

  recordWrite({ shape: { table, method, createsRows, keepsPlace, set, added }, values }: Write): Error | null {
    const given = keyOf(table, values)
    const key = this.#storedKeys.get(given) ?? given
    const isExposed = (keepsPlace && table.schema.sideEffects !== null) || (!createsRows && !this.#locked.has(key))
    if (createsRows) this.#locked.add(key)
    if (method === 'insert' || method === 'delete' || set.length + added.length > 0) this.#updated.add(key)
    return isExposed ? this.#expose(table, Number.POSITIVE_INFINITY) : null
  }

  /** Call this when a handler that has written returns. */
  finish(): Error | null {
    for (const { table, rows, protects } of this.#locks) {
      if (protects !== null && rows.some((row) => !this.#updated.has(keyOf(table, row))))
        return unprotectedError(table, protects, 'against other partitions', 'Update the locked row too')
    }
    return null
  }

  #expose(table: BoundTable, lockCount: number): Error | null {
    if (table.snapshot === null) return null
    for (const lock of this.#locks) {
      if (lock.count >= lockCount) break
      if (lock.table.database !== table.database)
        return unprotectedError(lock.table, table, 'from another database', 'If it need not, read both with Promise.all')
      if (table.snapshot === 'shared') lock.protects = table
    }
    return null
  }
}

const unprotectedError = (locked: BoundTable, used: BoundTable, where: string, remedy: string): HeadraceError =>
  new HeadraceError(
    'table-misused',
    `The lock on '${locked.schema.name}' cannot protect the later use of '${used.schema.name}' ${where}, because '${used.databaseName}' reads from an older snapshot. ${remedy}, or use the isolation 'read committed'.`,
  )
