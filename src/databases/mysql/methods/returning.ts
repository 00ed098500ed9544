/**
 * Implements the `returning` option on servers that may lack a RETURNING clause. Only MariaDB has the clause, and it
 * does not show which rows were skipped as duplicates. So the rows are written first, and then read back by the first
 * available key:
 *
 * - A unique key whose values the rows contain.
 * - The AUTO_INCREMENT column. The ids of one statement need not be consecutive, so each row is inserted by a separate
 *   statement, for which the server reports the id.
 * - The primary key. Its default expressions are evaluated first, and the values are then inserted explicitly.
 *
 * The single-row statements are sent in one round trip if the pool allows it.
 */
import type { ResultSetHeader } from 'mysql2/promise'
import { type Result, rowsOf } from '../../../connections/mysql/results.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row, SqlValue } from '../../contract.ts'
import { assertAllReturned, notReturnedError, positionsColumn } from '../../sql/returning.ts'
import { quoted, type TableMetadata } from '../catalog/table-metadata-cache.ts'
import { type Literals, lookupStatement } from './updates.ts'
import { type Column, isLossyFloat, valueLiteral } from './columns.ts'
import { shortestFloat } from '../../sql/value-types.ts'
import { storedKeysOf } from './existing-rows.ts'
import { insert, insertEach, insertHead, valuesOf } from './inserts.ts'
import { columnIndexOf, type LiteralRows, type StatementSender } from './statement-sender.ts'
import type { Quote } from './values.ts'

export interface ReturningContext {
  readonly quote: Quote
  readonly sender: StatementSender
  /** The columns to return, by the names that the caller used for them. */
  readonly wanted: ReadonlyMap<string, Column>
}

/** `positions` contains each row's position in the caller's list, starting at 1. */
export async function insertReturning(
  context: ReturningContext,
  original: LiteralRows,
  positions: readonly number[],
  ignoresDuplicates: boolean,
): Promise<Row[]> {
  if (context.sender.mariadb && !ignoresDuplicates) return insertOnMariadb(context, original, positions)
  const { table } = original
  // If duplicates are ignored, prefer the AUTO_INCREMENT id. Such rows are inserted one by one anyway, and the id stays
  // valid even if a trigger changes the row's key.
  const providedKey = ignoresDuplicates && table.autoIncrement !== null ? null : providedUniqueKey(original)
  const autoIncrement = providedKey === null ? table.autoIncrement : null
  const input = providedKey === null && autoIncrement === null ? await withDefaultKey(context, original) : original
  const key = providedKey ?? (autoIncrement === null ? table.primaryKey : [autoIncrement])
  if (autoIncrement === null && !ignoresDuplicates) {
    await insert(context.sender, input)
    return readByKey(context, input, key, positions)
  }
  const ids = (await insertEach(context.sender, input, ignoresDuplicates)).map((result) =>
    result === null ? null : BigInt((result as ResultSetHeader).insertId),
  )
  const isNew = (_: unknown, at: number): boolean => ids[at] !== null
  const keyed =
    autoIncrement === null
      ? input
      : { ...input, names: [quoted(autoIncrement)], rows: ids.map((id) => [literalOfId(table, autoIncrement, id)]) }
  return readByKey(context, { ...keyed, rows: keyed.rows.filter(isNew) }, key, positions.filter(isNew))
}

/** Throws 'sql-failed' if an input row has no match. */
export async function readByKey(
  context: ReturningContext,
  input: LiteralRows,
  key: readonly string[],
  positions: readonly number[],
): Promise<Row[]> {
  const { table, target } = input
  const columns = key.map((name) => table.columns.get(name.toLowerCase()) as Column)
  const keyedTable = { target, key: columns, names: [...key.map(quoted), positionsColumn], mariadb: context.sender.mariadb }
  const keys = storedKeysOf(input, columns).map((each, index) => [...each, String(positions[index])])
  const wanted = [...selectListOf(context, `${target}.`), `headrace_given.${positionsColumn}`].join(', ')
  const found: Row[] = []
  for (const chunk of context.sender.chunks(keys))
    found.push(
      ...readRows(
        context,
        await context.sender.send(table, [lookupStatement(keyedTable, chunk, wanted)], `select ${wanted} from ${target}`),
      ),
    )
  assertAllReturned(found, positions, table.name)
  return found
}

/** Inserts with MariaDB's RETURNING clause, which returns each row as it is written, in the order of VALUES. */
async function insertOnMariadb(context: ReturningContext, input: LiteralRows, positions: readonly number[]): Promise<Row[]> {
  const head = insertHead(input)
  const wanted = [...selectListOf(context, ''), `0 as ${positionsColumn}`].join(', ')
  const rows: Row[] = []
  for (const chunk of context.sender.chunks(input.rows))
    rows.push(...readRows(context, await context.sender.send(input.table, [`${head} ${valuesOf(chunk)} returning ${wanted}`], head)))
  if (rows.length !== positions.length) throw notReturnedError(positions[rows.length] ?? 0, input.table.name)
  return rows.map((row, at) => ({ ...row, [positionsColumn]: positions[at] as number }))
}

/** The protocol sends the id as 64 bits, and does not say whether it is signed. The column decides that. */
function literalOfId({ columns }: TableMetadata, autoIncrement: string, id: bigint | null): string {
  return String(columns.get(autoIncrement)?.isUnsigned ? BigInt.asUintN(64, id ?? 0n) : BigInt.asIntN(64, id ?? 0n))
}

/**
 * Returns a unique key for which every row has values, or null if there is none. A key whose values the database may
 * round when storing them is used only if the table has no AUTO_INCREMENT column.
 */
function providedUniqueKey(input: LiteralRows): readonly string[] | null {
  const { table, rows } = input
  const isProvided = (name: string): boolean => {
    const columnIndex = columnIndexOf(input, name)
    return (
      columnIndex >= 0 && rows.every((row) => row[columnIndex] !== 'null' && (name !== table.autoIncrement || row[columnIndex] !== '0'))
    )
  }
  const isStoredExactly = (name: string): boolean => {
    const { kind, scale } = table.columns.get(name) as Column
    return kind === 'text' || kind === 'uuid' || kind === 'bytes' || (kind === 'exact' && scale === 0)
  }
  const keys = table.uniqueKeys.map((key) => key.split(',')).filter((key) => key.every(isProvided))
  return keys.find((key) => key.every(isStoredExactly)) ?? (table.autoIncrement === null ? keys[0] : null) ?? null
}

async function withDefaultKey({ sender, quote }: ReturningContext, input: LiteralRows): Promise<LiteralRows> {
  const { table } = input
  const missing = table.primaryKey.filter((each) => columnIndexOf(input, each) < 0)
  const defaults = missing.map((each) => table.defaults.get(each))
  if (missing.length === 0 || defaults.includes(undefined))
    throw new HeadraceError(
      'sql-failed',
      `MySQL '${sender.name}' cannot find the new rows of '${table.name}' for 'returning': give a unique key in the rows, or let the primary key be AUTO_INCREMENT or have a default such as (uuid()).`,
    )
  const select = `select ${defaults.map((expression, at) => `${expression} as d${at}`).join(', ')}`
  const rows: Literals[] = []
  for (const chunk of sender.chunks(input.rows)) {
    const generated = rowsOf((await sender.send(table, [chunk.map(() => select).join(' union all ')], select))[0])
    for (const [index, row] of chunk.entries())
      rows.push([
        ...row,
        ...missing.map((each, at) => valueLiteral(table.columns.get(each) as Column, generated[index]?.[`d${at}`], quote)),
      ])
  }
  return { ...input, names: [...input.names, ...missing.map(quoted)], rows }
}

const selectListOf = ({ wanted }: ReturningContext, from: string): string[] =>
  [...wanted].map(([name, column]) => `${from}${quoted(name)}${isLossyFloat(column) ? ' + 0e0' : ''} as ${quoted(name)}`)

function readRows({ wanted }: ReturningContext, [result]: readonly Result[]): Row[] {
  const rows = rowsOf(result) as Record<string, SqlValue>[]
  for (const [name, column] of wanted) {
    if (isLossyFloat(column)) for (const row of rows) if (typeof row[name] === 'number') row[name] = shortestFloat(row[name])
  }
  return rows
}
