/**
 * Decides whether a write *cascades*: whether a foreign key's CASCADE, SET NULL or SET DEFAULT may carry it on to other
 * rows. Such a write needs a fallback.
 *
 * If the catalog cannot tell which keys reference a table (`TableCatalog.hidesChildTables`), only the cascades that may
 * reach a declared table count. They are found from the keys of the declared tables, and `hidden-children.ts` covers the rest.
 */
import type { ColumnSchema, ForeignKey, TableSchema } from '../../databases/table-contract.ts'

/** A delete, or the columns that an update sets. At least one of them is `isRelated` or `isIndexed`. */
export type Change = 'delete' | readonly ColumnSchema[]

export function cascadesFrom(schema: TableSchema, change: Change): boolean {
  if (schema.cascades === null) return false
  return change === 'delete' ? schema.cascades.onDelete : mayChange(schema, schema.cascades.onUpdateOf, namesOf(change))
}

/** Returns true if a change of `origin` may cascade into one of the `declared` tables of its database. */
export function cascadesInto(declared: readonly TableSchema[], origin: TableSchema, change: Change): boolean {
  const acts = ({ actions, parentColumns }: ForeignKey, child: string): boolean => {
    if (actions === undefined) return false
    const { parentIdentity, onDelete, onUpdate } = actions
    if (parentIdentity === origin.identity)
      return change === 'delete' ? onDelete : onUpdate && mayChange(origin, parentColumns ?? [], namesOf(change))
    // A cascade that passes through another declared table is found at that table.
    if (declared.some(({ identity }) => identity === parentIdentity)) return false
    // The parent may have any foreign key. But an update deletes no row, and InnoDB refuses one that returns to its own table.
    return change === 'delete' ? onDelete || onUpdate : onUpdate && child !== origin.identity
  }
  return declared.some(({ identity, foreignKeys }) => foreignKeys.some((key) => acts(key, identity)))
}

const namesOf = (columns: readonly ColumnSchema[]): string[] => columns.map(({ name }) => name)

/** Any update may change a referenced column that is computed or invisible. */
const mayChange = ({ columns }: TableSchema, referenced: readonly string[], set: readonly string[]): boolean =>
  referenced.some((name) => set.includes(name) || columns.get(name)?.isComputed !== false)
