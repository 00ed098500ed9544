/**
 * Supports upserts whose conflict key is a partial unique index. The server uses a partial index only if the statement
 * repeats the index predicate, so the predicate is read from the catalog.
 *
 * Input rows with the same key are normally merged into one row. But a row that does not satisfy the predicate
 * conflicts with no other row, and must not be merged. So the predicate is also evaluated on the input rows.
 *
 * Input rows cannot be merged at all if they may belong to several partial indexes, or if the upsert adds up their
 * values and the sum might no longer satisfy the predicate. In those cases, each row gets a separate statement, and all
 * statements are sent in one message.
 */
import type { Result } from '../../../connections/postgres/pipeline.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'
import type { Row } from '../../contract.ts'
import { positionsColumn } from '../../sql/returning.ts'
import type { ColumnType, TableTypes, UniqueKey } from '../catalog/table-metadata-cache.ts'
import type { InputRows } from './duplicate-keys.ts'

export const isOnColumns = ({ columns }: UniqueKey, key: readonly string[]): boolean =>
  columns.every((column) => key.includes(column)) && key.every((column) => columns.includes(column))

/** Returns an empty list if a unique index on the key columns covers all rows. */
export function predicatesOf(uniqueKeys: readonly UniqueKey[], key: readonly string[]): readonly string[] {
  const predicates: string[] = []
  for (const each of uniqueKeys) {
    if (!isOnColumns(each, key)) continue
    if (each.predicate === null) return []
    predicates.push(`(${each.predicate})`)
  }
  return predicates
}

/** `added` lists the columns whose values are summed. */
export function mustRunRowByRow(types: TableTypes, predicates: readonly string[], added: readonly string[]): boolean {
  const [predicate] = predicates
  if (predicate === undefined) return false
  const generated = [...types].filter(([name, { isGenerated }]) => isGenerated && mentions(predicate, name))
  const needed = [predicate, ...generated.map(([, { defaultSql }]) => defaultSql)].join(' ')
  return predicates.length > 1 || added.some((name) => mentions(needed, name))
}

/** Returns an SQL expression that identifies a row of the table `t` as text, or is NULL if no unique index does. */
export function identityOf(uniqueKeys: readonly UniqueKey[], key: readonly string[]): string {
  const identifying =
    uniqueKeys.find(({ isPrimary }) => isPrimary) ?? uniqueKeys.find((each) => each.predicate === null && isOnColumns(each, key))
  if (identifying === undefined) return 'null'
  const row = `row(${identifying.columns.map((column) => `t.${quoteIdentifier(column)}`).join(', ')})`
  return `case when ${row} is not null then ${row}::text end`
}

/**
 * Merges the results of single-row upserts into the format of a bulk write, in which an extra column lists the input
 * rows that wrote each row. A single-row upsert returns the row's `identityOf` in that column instead. Without that
 * column, the rows are concatenated.
 */
export function mergeRowResults(results: readonly Result[]): Result {
  const written = new Map<unknown, Row>()
  for (const [at, { rows }] of results.entries()) {
    for (const row of rows) {
      const identity = row[positionsColumn] ?? at
      const before = written.get(identity)?.[positionsColumn]
      written.set(identity, { ...row, [positionsColumn]: before === undefined ? at + 1 : `${before},${at + 1}` })
    }
  }
  return { command: 'INSERT', rows: [...written.values()], rowCount: results.reduce((sum, { rowCount }) => sum + (rowCount ?? 0), 0) }
}

/**
 * Returns an extra GROUP BY expression that puts each input row outside the index into a group of its own. `columns`
 * lists the columns that the input rows provide.
 */
export function outsideIndexSql(input: InputRows, columns: readonly string[], predicate: string): string {
  return `case when (select ${predicate} is not true from ${rowToInsert(input, columns, predicate)}) then nth end`
}

/** Returns a condition that holds if both the stored row `t` and the input row are covered by a partial unique index. */
export function bothInIndexSql(input: InputRows, columns: readonly string[], predicate: string): string {
  return `(select ${predicate} from (select t.*) as stored) and (select ${predicate} from ${rowToInsert(input, columns, predicate)})`
}

/** Includes only the defaults that `predicate` needs, because evaluating another default could consume a sequence value. */
function rowToInsert({ types, aliasOf }: InputRows, columns: readonly string[], predicate: string): string {
  const omitted = [...types].filter(([name]) => !columns.includes(name))
  const generated = omitted.filter(([name, { isGenerated }]) => isGenerated && mentions(predicate, name))
  const needed = [predicate, ...generated.map(([, { defaultSql }]) => defaultSql)].join(' ')
  const defaults = omitted.filter(([name, { isGenerated }]) => !isGenerated && mentions(needed, name))
  const defaultExpression = ([name, { defaultSql, type }]: [string, ColumnType]): string =>
    `(${defaultSql})::${type} as ${quoteIdentifier(name)}`
  const values = columns.map((name) => `${aliasOf(name)}::${types.get(name)?.type} as ${quoteIdentifier(name)}`)
  return `(select ${['*', ...generated.map(defaultExpression)].join(', ')} from (select ${[...values, ...defaults.map(defaultExpression)].join(', ')}) as given) as whole`
}

const mentions = (expression: string, name: string): boolean =>
  expression.includes(quoteIdentifier(name)) || expression.split(/\W/).includes(name)
