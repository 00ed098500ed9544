/**
 * Orders the writes to a database that may have *hidden children*: tables with a foreign key that the catalog cannot
 * see (`TableCatalog.hidesChildTables`). Any related write may then cascade, and so decide whether a write to another
 * table is refused:
 *
 * - A cascade may remove or add a reference to any row, so related writes keep their order.
 * - A cascade may remove or supply the parent of a new row.
 * - A cascading update may need any new row as a second parent.
 */
import type { Row } from '../../databases/contract.ts'
import type { Write } from './row-writes.ts'

export class HiddenChildOrder {
  /** The last statement with each kind of write. */
  readonly #last = { related: -1, updated: -1, created: -1, createdChild: -1 }
  #relatedValues: Row = {}

  /** Returns true if a related write may share the statement of the previous related write, which has the same shape. */
  mayShare({ shape: { table, method, set }, values }: Write): boolean {
    // A DELETE keeps the order of its rows, but an UPDATE may not. With equal values, no row can take another row's old value.
    if (method !== 'update') return method === 'delete'
    if (table.schema.sideEffects !== null) return false
    return set.every(({ name, isIndexed, isChecked }) => isIndexed !== true || (!isChecked && values[name] === this.#relatedValues[name]))
  }

  /** Returns the last statement that must run before the write. `shared` is a statement that the write may join, or null. */
  mustFollow({ shape: { table, method, isRelated, createsRows } }: Write, shared: number | null): number {
    const { related, updated, created, createdChild } = this.#last
    if (isRelated) return Math.max(related === shared ? -1 : related, method === 'delete' ? createdChild : created)
    if (!createsRows) return -1
    return table.schema.foreignKeys.length > 0 ? related : updated
  }

  note({ shape: { table, method, isRelated, createsRows }, values }: Write, statement: number): void {
    const last = this.#last
    if (isRelated) [last.related, this.#relatedValues] = [statement, values]
    if (isRelated && method !== 'delete') last.updated = statement
    if (createsRows) last.created = Math.max(last.created, statement)
    if (createsRows && table.schema.foreignKeys.length > 0) last.createdChild = Math.max(last.createdChild, statement)
  }
}
