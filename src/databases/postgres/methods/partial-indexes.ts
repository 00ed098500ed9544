/**
 * Partial unique indexes as the key of an upsert. The server takes one only from a
 * statement that repeats its predicate, so the predicate is read from the catalog.
 *
 * A given row that is outside of the index meets no other row. It is never brought
 * together with others of its key, so the predicate is also asked of the given rows.
 *
 * Rows cannot be brought together at all where their sum may leave the index, or where
 * they may be in several. Then each is a statement of its own, all in one message.
 */
import type { Result } from '../../../connections/postgres/pipeline.ts'
import type { Row } from '../../contract.ts'
import { positionsColumn } from '../../sql/returning.ts'
import type { ColumnType, TableTypes, UniqueKey } from '../catalog/table-metadata.ts'
import type { InputRows } from './duplicate-keys.ts'

export const isOnColumns = ({ columns }: UniqueKey, key: readonly string[]): boolean =>
  columns.every((column) => key.includes(column)) && key.every((column) => columns.includes(column))

/** Of the partial indexes on these columns. None where an index on them has all rows. */
export function predicatesOf(uniqueKeys: readonly UniqueKey[], key: readonly string[]): readonly string[] {
  const predicates: string[] = []
  for (const each of uniqueKeys) {
    if (!isOnColumns(each, key)) continue
    if (each.predicate === null) return []
    predicates.push(`(${each.predicate})`)
  }
  return predicates
}

/** `added`: the columns that are summed. */
export function mustRunRowByRow(types: TableTypes, predicates: readonly string[], added: readonly string[]): boolean {
  const [predicate] = predicates
  if (predicate === undefined) return false
  const generated = [...types].filter(([name, { isGenerated }]) => isGenerated && mentions(predicate, name))
  const needed = [predicate, ...generated.map(([, { defaultSql }]) => defaultSql)].join(' ')
  return predicates.length > 1 || added.some((name) => mentions(needed, name))
}

/** A text that tells the rows of the table `t` apart; null without a primary key. */
export function identityOf(uniqueKeys: readonly UniqueKey[]): string {
  const columns = uniqueKeys.find(({ isPrimary }) => isPrimary)?.columns
  return columns === undefined ? 'null' : `row(${columns.map((column) => `t.${quoted(column)}`).join(', ')})::text`
}

/** The results of the statements of single rows, as one. Each has returned `identityOf` its row, and not its place. */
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

/** What follows GROUP BY beside the key. `columns`: those that are given. */
export function outsideIndexSql(input: InputRows, columns: readonly string[], predicate: string): string {
  return `case when (select ${predicate} is not true from ${rowToInsert(input, columns, predicate)}) then nth end`
}

/** With only the defaults that `predicate` needs: another one may take a number from a sequence. */
function rowToInsert({ types, aliasOf }: InputRows, columns: readonly string[], predicate: string): string {
  const omitted = [...types].filter(([name]) => !columns.includes(name))
  const generated = omitted.filter(([name, { isGenerated }]) => isGenerated && mentions(predicate, name))
  const needed = [predicate, ...generated.map(([, { defaultSql }]) => defaultSql)].join(' ')
  const defaults = omitted.filter(([name, { isGenerated }]) => !isGenerated && mentions(needed, name))
  const defaultExpression = ([name, { defaultSql, type }]: [string, ColumnType]): string => `(${defaultSql})::${type} as ${quoted(name)}`
  const values = columns.map((name) => `${aliasOf(name)}::${types.get(name)?.type} as ${quoted(name)}`)
  return `(select ${['*', ...generated.map(defaultExpression)].join(', ')} from (select ${[...values, ...defaults.map(defaultExpression)].join(', ')}) as given) as whole`
}

export const quoted = (name: string): string => `"${name.replaceAll('"', '""')}"`

const mentions = (expression: string, name: string): boolean => expression.includes(quoted(name)) || expression.split(/\W/).includes(name)
