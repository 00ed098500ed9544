/** Asks the server which input rows match an existing row, and which of them match the same row. */
import { rowsOf } from '../../../connections/mysql/results.ts'
import { positionsColumn } from '../../sql/returning.ts'
import { quoted, type TableMetadata } from '../catalog/table-metadata-cache.ts'
import { asStored, type Column } from './columns.ts'
import { columnIndexOf, type LiteralRows, type StatementSender } from './statement-sender.ts'
import { type KeyedTable, type Literals, lookupStatement } from './updates.ts'

/** Encodes the stored values of a key as a string in SQL. Different values produce different strings. */
export const storedKeyText = (key: readonly Column[], from = ''): string =>
  `concat_ws(',', ${key.map(({ name, kind }) => `hex(cast(${from}${quoted(name)}${kind === 'float' ? ' + 0e0' : ''} as binary))`).join(', ')})`

/** Returns the key of each row that is about to be inserted, rounded as the table would store it. */
export function storedKeysOf(input: LiteralRows, key: readonly Column[]): Literals[] {
  const indexes = key.map(({ name }) => columnIndexOf(input, name))
  return input.rows.map((row) => key.map((column, nth) => asStored(column, row[indexes[nth] as number] as string)))
}

/**
 * Locks the rows that have one of `keys`, in the order of the keys. Returns null for each key that matches no row. For
 * each other key, returns the first of `keys` that the server treats as equal to it.
 */
export async function lockExisting(
  sender: StatementSender,
  { table, target }: { readonly table: TableMetadata; readonly target: string },
  key: readonly Column[],
  keys: readonly Literals[],
): Promise<(Literals | null)[]> {
  const keyed: KeyedTable = { target, key, names: [...key.map(({ name }) => quoted(name)), positionsColumn], mariadb: sender.mariadb }
  const wanted = `headrace_given.${positionsColumn} as place, ${storedKeyText(key, `${target}.`)} as stored_key`
  const storedKeys = new Map<number, string>()
  for (const chunk of sender.chunks(keys.map((each, index) => [...each, String(index)]))) {
    const [result] = await sender.send(table, [`${lookupStatement(keyed, chunk, wanted)} for update`], `select from ${target} for update`)
    for (const row of rowsOf(result)) {
      // A key that is not unique may match rows that spell it differently. Equal keys must then pick the same one of these rows.
      const [place, stored] = [Number(row['place']), String(row['stored_key'])]
      if (stored <= (storedKeys.get(place) ?? stored)) storedKeys.set(place, stored)
    }
  }
  const firstKeys = new Map<string, Literals>()
  return keys.map((each, index) => {
    const stored = storedKeys.get(index)
    if (stored === undefined) return null
    if (!firstKeys.has(stored)) firstKeys.set(stored, each)
    return firstKeys.get(stored) as Literals
  })
}
