/**
 * Reserves ids on the engines that have no sequences. For each key column, the database stores a *high-water mark*: the
 * highest id that has been given out. The mark commits with the batch, and a rollback to a savepoint does not lower it,
 * because a command that rejects may still report its id.
 *
 * Only the engine's transaction knows of savepoints and the commit, so it does the work. The request reaches it as a
 * call of `sql`, which every wrapper of a `Database` passes on, and whose failure fails the batch.
 *
 * The engine's own counter knows nothing of the mark. Only DDL or a real row could raise it, and a trial row would fire
 * triggers and meet constraints. So while the mark is ahead, the inserts of `tables` number their rows themselves.
 */
import type { Row, SqlValue } from '../contract.ts'
import type { TableCatalog, TableSchema } from '../table-contract.ts'
import type { MethodCall, TableCall } from './method-call.ts'

export interface IdColumn {
  readonly table: TableSchema
  readonly column: string
}

export interface IdRequest extends IdColumn {
  readonly count: number
  readonly onTaken?: (() => void) | undefined
}

const request = Symbol('id request')
const text = 'select the next ids'

export const nextIds: TableCatalog['nextIds'] = async (database, table, column, count, onTaken) => {
  const [row] = await database.sql(
    Object.assign([text], { raw: [text], isIdReservation: true, [request]: { table, column, count, onTaken } }),
  )
  const first = BigInt(row?.['mark'] as bigint) - BigInt(count - 1)
  return Array.from({ length: count }, (_, index) => first + BigInt(index))
}

/** Returns the request if the call comes from `nextIds`. The engine responds with `markRow`. */
export const idRequestOf = (call: MethodCall<unknown>): IdRequest | undefined =>
  call.method === 'sql' ? (call.parts as { readonly [request]?: IdRequest })[request] : undefined

/** Returns true for a statement that reserves ids on any engine. A rollback to a savepoint does not undo it. */
export const isIdReservation = (parts: readonly string[]): boolean => 'isIdReservation' in parts

export const markRow = (mark: bigint): Row => ({ mark })

/** Returns the mark after `count` ids that follow the highest of the `used` values. Ignores values that are not natural numbers. */
export function markAfter(used: readonly unknown[], count: number): bigint {
  const ids = used.map(String).flatMap((value) => (/^\d+$/.test(value) ? [BigInt(value)] : []))
  return ids.reduce((highest, id) => (id > highest ? id : highest), 0n) + BigInt(count)
}

export type InsertCall<Rows = readonly Row[]> = Extract<TableCall<Rows>, { readonly method: 'insertMany' | 'upsertMany' }>

/** Returns the column that the engine may number, if the call is an insert or an upsert of `tables`. */
export function autoIncrementOf(call: MethodCall<unknown>): IdColumn | undefined {
  const table = call.method === 'insertMany' || call.method === 'upsertMany' ? call.options.schema : undefined
  return table?.autoIncrement === undefined ? undefined : { table, column: table.autoIncrement }
}

/** Gives ids above `mark` to the rows for which the engine would generate one. */
export function withIdsAfter(
  mark: bigint,
  call: InsertCall,
  column: string,
  isGenerated: (id: SqlValue | undefined) => boolean,
): InsertCall {
  const given = call.rows.map((row) => row[column])
  let id = markAfter([mark, ...given], 0)
  const rows = call.rows.map((row) => (isGenerated(row[column]) ? { ...row, [column]: ++id } : row))
  if (call.method === 'insertMany' || given[0] !== undefined) return { ...call, rows }
  return { ...call, rows, options: { ...call.options, insertOnly: [...(call.options.insertOnly ?? []), column] } }
}
