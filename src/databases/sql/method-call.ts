/** A call of a database method, as data. `database-method-calls.ts` creates these objects. */
import type { InsertOptions, InternalSelectOptions, ReturningOptions, Row, SqlParameter, SqlValue, UpsertOptions } from '../contract.ts'
import type { OrmOptions } from '../orm-contract.ts'
import type { Selection } from '../selection-contract.ts'
import type { TableSchema } from '../table-contract.ts'
import type { Template } from './list-parameters.ts'

/** `Rows` is the engine's representation of rows, such as SQLite's packed rows. */
export type MethodCall<Rows = readonly Row[]> = SqlCall | TableCall<Rows>

export interface SqlCall extends Template<SqlParameter> {
  readonly method: 'sql'
  /** Set if the statement comes from an ORM client. */
  readonly orm?: OrmOptions
  /** True if a query builder wrote the statement, so that the app cannot choose how a list is placed. */
  readonly isCompiled?: boolean
}

/**
 * The options that an engine receives for an insert. If `returning` is set, the engine must return rows in the format
 * that `returning.ts` describes. `tables` passes the `schema`, so that new rows skip reserved ids (`id-reservation.ts`).
 */
export type InternalInsertOptions = InsertOptions & Partial<ReturningOptions> & { readonly schema?: TableSchema }
/** For `locksRows`, see `TableSchema.upsertMayLock`. */
export type InternalUpsertOptions = UpsertOptions &
  Partial<ReturningOptions> & { readonly locksRows?: boolean; readonly schema?: TableSchema }

export type TableCall<Rows = readonly Row[]> = { readonly table: string; readonly isBuffered?: boolean } & (
  | { readonly method: 'selectIn'; readonly column: string; readonly values: readonly SqlValue[]; readonly options: InternalSelectOptions }
  | { readonly method: 'selectKeys'; readonly rows: Rows; readonly options: InternalSelectOptions }
  | SelectionsCall
  | { readonly method: 'deleteIn'; readonly column: string; readonly values: readonly SqlValue[] }
  | { readonly method: 'deleteKeys'; readonly rows: Rows }
  | { readonly method: 'insertMany'; readonly rows: Rows; readonly options: InternalInsertOptions }
  | { readonly method: 'updateMany' | 'addMany'; readonly key: readonly string[]; readonly rows: Rows }
  | { readonly method: 'upsertMany'; readonly key: readonly string[]; readonly rows: Rows; readonly options: InternalUpsertOptions }
)

/** With these options, `selectIn` ignores its column and values, and runs the selections. See `selections.ts`. */
export type SelectionsOptions = InternalSelectOptions & { readonly selections?: readonly Selection[]; readonly isCount?: boolean }

/**
 * The engine returns the rows of each selection in their order, or for a count one row with the column `n`. If there are
 * several selections, each row has the position of its selection in `positionsColumn` (`returning.ts`).
 */
export interface SelectionsCall {
  readonly method: 'selectEach'
  readonly table: string
  readonly selections: readonly [Selection, ...Selection[]]
  readonly options: SelectionsOptions
}

export const isRead = <Rows>(call: MethodCall<Rows>): call is Extract<TableCall<Rows>, { method: `select${string}` }> =>
  call.method === 'selectIn' || call.method === 'selectKeys' || call.method === 'selectEach'
