/** Describes a handler's read as a request to the row cache, and decides which rows match it. */
import type { Row, SqlValue } from '../../databases/contract.ts'
import { unknown } from '../../databases/table-contract.ts'
import type { BoundTable } from './bound-table.ts'
import { idOf, type PredictedRow, spellingOf } from './declared-table-registry.ts'
import type { Write } from './row-writes.ts'
import type { ReadCall } from './table-access-base-class.ts'

/**
 * A handler's read request to the row cache. For the kinds 'get' and 'find', the `id` field identifies the search
 * condition (see `idOf`). For the kind 'id', the field identifies the command and its call of `nextId`, so that a rerun
 * of the handler gets the same generated id.
 */
export interface Lookup extends ReadCall {
  readonly columns: readonly string[]
  readonly id: string | null
  /** The last wave that locked a row which the handler had received before this lookup, or 0. */
  readonly after: number
}

/** The result of a lookup: a row or null for 'get', a list of rows for 'find', and a number for 'id'. */
export type LookupResult = PredictedRow | readonly PredictedRow[] | SqlValue

/**
 * Each call of `nextId` reserves a row id, which is stored in the row cache. Returns the cache key for the nth call
 * of the command with this index in its segment.
 */
export const reservationOf = (index: number, nth: number): string => `${index} ${nth}`

/** Sorts the results of `reservationOf` by command, and then by call. */
export const sortReservations = (keys: readonly string[]): string[] =>
  keys
    .map((key) => ({ key, index: Number.parseInt(key, 10), nth: Number(key.slice(key.indexOf(' '))) }))
    .sort((a, b) => a.index - b.index || a.nth - b.nth)
    .map(({ key }) => key)

export function findLookup(table: BoundTable, where: Row, after: number): Lookup {
  const columns = Object.keys(where)
  return { kind: 'find', table, where, columns, id: idOf(table, columns, where), after }
}

/**
 * Encodes the row's values in the given columns as one string, with `idOf`. A `find` query on these columns matches the
 * row if its search values have the same encoding. Returns `undefined` if one of the row's values is null, because such
 * a row matches no condition.
 */
export function matchIdOf(table: BoundTable, columns: readonly string[], row: PredictedRow | null | undefined): string | null | undefined {
  return row === null || row === undefined || columns.some((name) => row[name] === null) ? undefined : idOf(table, columns, row)
}

/** True if a write may move a row into or out of the result of a `find` by these columns. */
export function mayMove({ shape }: Write, columns: readonly string[]): boolean {
  const changed = [...shape.set, ...shape.added].map(({ name }) => name)
  return shape.createsRows || columns.some((name) => changed.includes(name) || shape.table.computed.includes(name))
}

export const hasUnknown = (row: PredictedRow | null): boolean => row !== null && Object.values(row).includes(unknown)

/** Returns a grouping key. Lookups with the same key can share a statement. */
export const statementOf = ({ kind, columns }: Lookup): string => (kind === 'find' ? `find ${columns}` : kind)

export const textOf = ({ kind, where }: Lookup): string => `${kind} ${spellingOf(Object.keys(where), where)}`
