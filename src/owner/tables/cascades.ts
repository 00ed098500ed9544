/**
 * Decides whether a write *cascades*: whether a foreign key's CASCADE, SET NULL or SET DEFAULT may carry it on to other
 * rows. Such a write needs a fallback.
 *
 * If the catalog cannot tell which keys reference a table (`TableCatalog.hidesChildTables`), only the cascades that may
 * reach a declared table count. They are found from the keys of the declared tables, and `HiddenChildOrder` in `write-buffer.ts` covers the rest.
 */
import type { ColumnSchema, TableSchema } from '../../databases/table-contract.ts'
import type { Fallback } from '../batch/cost-accounting.ts'

/** A delete, or the columns that an update sets. At least one of them is `isRelated` or `isIndexed`. */
export type RelatedChange = 'delete' | readonly ColumnSchema[]

export function cascadeFrom(schema: TableSchema, change: RelatedChange): Fallback | null {
  if (schema.cascades === null) return null
  const cascades = change === 'delete' ? schema.cascades.onDelete : mayChange(schema, schema.cascades.onUpdateOf, change)
  return cascades ? { reason: 'cascade', table: schema.name, detail: null } : null
}

/**
 * Returns a fallback if a change of `origin` may cascade into one of the `declared` tables of its database. Its `detail`
 * names an undeclared table, if the cascade would have to pass through one.
 */
export function cascadeInto(declared: readonly TableSchema[], origin: TableSchema, change: RelatedChange): Fallback | null {
  let undeclared: string | null = null
  for (const { identity: child, foreignKeys } of declared) {
    for (const { actions, parentColumns } of foreignKeys) {
      if (actions === undefined) continue
      const { parentIdentity, onDelete, onUpdate } = actions
      if (parentIdentity === origin.identity) {
        if (change === 'delete' ? onDelete : onUpdate && mayChange(origin, parentColumns ?? [], change))
          return { reason: 'cascade', table: origin.name, detail: null }
      } else if (!declared.some(({ identity }) => identity === parentIdentity)) {
        // The parent may have any foreign key. But an update deletes no row, and InnoDB refuses one that returns to its own table.
        if (change === 'delete' ? onDelete || onUpdate : onUpdate && child !== origin.identity) undeclared = parentIdentity
      }
    }
  }
  return undeclared === null ? null : { reason: 'cascade', table: origin.name, detail: undeclared }
}

/** Any update may change a referenced column that is computed or invisible. */
const mayChange = ({ columns }: TableSchema, referenced: readonly string[], set: readonly ColumnSchema[]): boolean =>
  referenced.some((name) => set.some((column) => column.name === name) || columns.get(name)?.isComputed !== false)
