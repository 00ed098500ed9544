/**
 * Runs selections of one shape, with one SELECT for each. They share a round trip as several statements, or as a UNION
 * ALL if the pool allows only one statement per call.
 *
 * A locking scan has no snapshot, so it may miss or repeat a row that moves while the scan waits. Each locking read is
 * therefore followed by a plain read. The plain read's result counts if all of its rows are locked.
 */
import { invalidValueError } from '../../../connections/constraint-violation.ts'
import { rowsOf } from '../../../connections/mysql/results.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row, SqlValue } from '../../contract.ts'
import type { Selection } from '../../selection-contract.ts'
import type { SelectionsCall } from '../../sql/method-call.ts'
import { positionsColumn } from '../../sql/returning.ts'
import { keyText } from '../../sql/row-key-string.ts'
import { conditionOf, orderClauseOf, type SelectionDialect } from '../../sql/selection-clauses.ts'
import type { IdentifierQuoter } from '../../sql/validate-sql-input.ts'
import type { MetadataCheckOptions } from '../catalog/metadata-check.ts'
import { quoted, type TableMetadata } from '../catalog/table-metadata-cache.ts'
import { boundLiteral, type Column, keyConstant, keyLiteral, sortedLengthMax } from './columns.ts'
import { lockingReadsMax, rowChangedError } from './concurrent-rows.ts'
import { lossyFloatsOf } from './floats.ts'
import { shortestFloat } from '../../sql/value-types.ts'
import type { StatementSender } from './statement-sender.ts'
import type { Quote } from './values.ts'

type Context = MetadataCheckOptions & { readonly names: IdentifierQuoter; readonly quote: Quote }

export async function runSelections(
  { selections, options }: SelectionsCall,
  table: TableMetadata,
  sender: StatementSender,
  context: Context,
): Promise<Row[]> {
  const { names, multiStatements } = context
  const { columns, isCount = false } = options
  const floats = isCount ? [] : lossyFloatsOf(table, columns)
  const wanted = isCount ? 'count(*) as n' : columns === undefined ? 't.*' : names.columns(columns)
  const head = `select ${wanted}${floats.map((float) => `, t.${quoted(float)} + 0e0 as ${quoted(float)}`).join('')}`
  const from = `from ${names.table(table.name)} as t where`
  const texts = selections.map((selection, index) => {
    const dialect = dialectOf(selection, table, context)
    const position = selections.length === 1 ? '' : `, ${index + 1} as ${positionsColumn}`
    const rest = isCount ? '' : `${orderClauseOf(selection, dialect)} limit ${Math.min(selection.limit, Number.MAX_SAFE_INTEGER)}`
    return `${head}${position} ${from} ${conditionOf(selection, dialect)}${rest}`
  })
  const lock = options.lock === true ? ' for update' : options.waitsForWriters === true ? ' lock in share mode' : ''
  // A UNION changes the type of a BIT column.
  const usesUnion = !multiStatements && (isCount || ![...table.columns.values()].some(({ kind }) => kind === 'bit'))
  const statementsOf = (selects: readonly string[]): readonly string[] =>
    usesUnion && selects.length > 1 ? [`(${selects.join(') union all (')})`] : selects
  const identity = [positionsColumn, ...(isCount ? [] : (columns ?? options.rowKey ?? []))]
  const identityOf = (row: Row): string => keyText(identity.map((column) => row[column]))

  async function read(selects: readonly string[]): Promise<Row[]> {
    const locking = lock === '' ? [] : statementsOf(selects.map((text) => text + lock))
    for (let reads = 0; reads < lockingReadsMax; reads++) {
      const results = (await sender.send(table, [...locking, ...statementsOf(selects)], `${head} ${from}`)).map(rowsOf)
      const found = results.slice(locking.length).flat()
      if (lock === '' || options.rowKey === undefined) return found
      const locked = new Set(results.slice(0, locking.length).flat().map(identityOf))
      if (found.every((row) => locked.has(identityOf(row)))) return found
    }
    throw rowChangedError(sender.name, table.name)
  }

  const lists: Row[][] = []
  // The second element reserves the space for the locking read.
  for (const chunk of sender.chunks(texts.map((text) => [text, lock && text + lock])))
    lists.push(await read(chunk.map(([text = '']) => text)))
  const rows = lists.flat() as Record<string, SqlValue>[]
  for (const float of floats) for (const row of rows) if (typeof row[float] === 'number') row[float] = shortestFloat(row[float])
  return rows
}

function dialectOf(selection: Selection, table: TableMetadata, { names, catalog, quote }: Context): SelectionDialect {
  const keysOf = (name: string, values: readonly SqlValue[]): string[] => {
    const column = catalog.columnOf(table, name)
    return values.flatMap((value) => {
      const key = keyLiteral(column, value, quote)
      return key === 'null' ? [] : keyConstant(column, key)
    })
  }
  if (selection.after !== null)
    for (const { column } of selection.order) refuseLongCursor(table, catalog.columnOf(table, column), selection.after[column])
  return {
    sortsNullsLast: false,
    comparesRows: false,
    column: (name) => `t.${names.column(name)}`,
    isNullable: (name) => catalog.columnOf(table, name).isNullable,
    bound(name, valuesIn) {
      const column = catalog.columnOf(table, name)
      if (column.type === 'enum' || column.type === 'set')
        throw new HeadraceError(
          'statement-refused',
          `MySQL sorts the ${column.type} '${name}' by position but compares it as text, so gt, gte, lt, lte and after cannot use it. Use in, or another column.`,
        )
      return keyConstant(column, boundLiteral(column, valuesIn(selection)[0] ?? null, quote))
    },
    key: (name, valuesIn) => keysOf(name, valuesIn(selection))[0] ?? null,
    oneOf(name, valuesIn) {
      const keys = keysOf(name, valuesIn(selection))
      return keys.length === 0 ? null : `in (${keys.join(', ')})`
    },
  }
}

/** A page could skip rows that differ from the cursor only in the part that a sort ignores. A unique key needs no sort. */
function refuseLongCursor({ uniqueKeys }: TableMetadata, { name }: Column, value: SqlValue | undefined): void {
  const isLong = (typeof value === 'string' || value instanceof Uint8Array) && value.length > sortedLengthMax
  if (isLong && !uniqueKeys.some((key) => key.split(',').includes(name.toLowerCase())))
    throw invalidValueError(
      `MySQL may sort '${name}' by only its first ${sortedLengthMax} characters, so after cannot continue from a longer value. Sort by a shorter column.`,
    )
}
