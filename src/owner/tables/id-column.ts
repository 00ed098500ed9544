/** Finds the *id column* of a declared table: the key column for which `nextId` reserves values. Advises on other keys. */
import type { TableSchema } from '../../databases/table-contract.ts'
import type { BoundTable } from './bound-table.ts'

const anyUuid = '00000000-0000-0000-0000-000000000000'

function isInteger({ columns }: TableSchema, name: string): boolean {
  const type = columns.get(name)?.type
  return type?.arithmetic !== undefined && type.store(1) === 1 && type.store(anyUuid) !== anyUuid
}

const isGenerated = ({ sequences, autoIncrement }: TableSchema, name: string): boolean => sequences?.has(name) ?? name === autoIncrement

/** Returns the key's only generated integer column, or else its only integer column, or else ''. */
export function idColumnOf(schema: TableSchema, key: readonly string[]): string {
  const integers = key.filter((name) => isInteger(schema, name))
  const generated = integers.filter((name) => isGenerated(schema, name))
  const [only = '', ...others] = generated.length > 0 ? generated : integers
  return others.length === 0 ? only : ''
}

/** Returns the end of the error message if `nextId` does not work for the table, and otherwise null. */
export function nextIdProblemOf({ schema, key, idColumn }: BoundTable): string | null {
  if (schema.isView === true) return 'does not work for a view. Declare the table behind the view, and call it there.'
  if (idColumn === '')
    return key.some((name) => isInteger(schema, name))
      ? `cannot choose among the key columns (${key.join(', ')}). Let the database generate exactly one of them, or take the id from another table.`
      : 'needs an integer column in the key. Create other keys in the handler, for example with crypto.randomUUID().'
  if (schema.sequences?.has(idColumn) === false) return `needs a sequence. Make '${idColumn}' an identity or serial column.`
  // Only a duplicate key reveals that another program's row has taken a reserved id. See `reserved-ids.ts`.
  if (schema.autoIncrement === idColumn && !schema.uniqueKeys.some((columns) => columns.length === 1 && columns[0] === idColumn))
    return `needs a unique index on '${idColumn}' alone, because AUTO_INCREMENT could give the id to a second row. Add the index, or remove AUTO_INCREMENT.`
  return null
}

/** Tells a handler where to get the key column that its insert or upsert lacks. */
export function adviceForMissingKey(table: BoundTable, column: string, call: string): string {
  const { schema, key, idColumn } = table
  const isOwn = !schema.foreignKeys.some(({ columns }) => columns.includes(column))
  // In a key of several columns, an integer that is not generated usually refers to another table too.
  const isId = column === idColumn && (isGenerated(schema, column) || key.length === 1)
  if (isOwn && isId && nextIdProblemOf(table) === null) return 'nextId() returns an unused id.'
  const isUuid = isOwn && key.length === 1 && schema.columns.get(column)?.type.store(anyUuid) === anyUuid
  const own = `Set it in the handler${isUuid ? ', for example to crypto.randomUUID()' : ''}.`
  return call === 'insert' ? `${own} To use a default of the database, declare the table without a key.` : own
}
