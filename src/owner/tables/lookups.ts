/** Describes a handler's read as a request to the row cache. */
import type { SqlValue } from '../../databases/contract.ts'
import { unknown } from '../../databases/table-contract.ts'
import { type PredictedRow, spellingOf } from './bound-tables.ts'
import type { SelectionFilter } from './selection-filter.ts'
import type { ReadCall } from './table-access.ts'

export interface Lookup extends ReadCall {
  /**
   * For 'get', the key (see `idOf`). For 'id', the command and its call of `nextId`, so that a rerun of the handler gets
   * the same generated id.
   */
  readonly id: string | null
  /** Set for 'find' and 'count'. */
  readonly filter: SelectionFilter | null
  /** The last wave that locked a row which the handler had received before this lookup, or 0. */
  readonly after: number
}

/** A row or null for 'get', a list of rows for 'find', and a number for 'count' and 'id'. */
export type LookupResult = PredictedRow | readonly PredictedRow[] | SqlValue

export const isSameResult = (a: LookupResult | undefined, b: LookupResult): boolean =>
  a === b || (Array.isArray(a) && Array.isArray(b) && a.length === b.length && a.every((row, index) => row === b[index]))

/** Returns the cache key for the nth call of `nextId` by the command with this index in its segment. */
export const reservationOf = (index: number, nth: number): string => `${index} ${nth}`

/** Sorts the results of `reservationOf` by command, and then by call. */
export const sortReservations = (keys: readonly string[]): string[] =>
  keys
    .map((key) => ({ key, index: Number.parseInt(key, 10), nth: Number(key.slice(key.indexOf(' '))) }))
    .sort((a, b) => a.index - b.index || a.nth - b.nth)
    .map(({ key }) => key)

export const hasUnknown = (row: PredictedRow | null): boolean => row !== null && Object.values(row).includes(unknown)

export const textOf = ({ where }: Lookup): string => spellingOf(Object.keys(where), where)
