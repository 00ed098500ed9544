/**
 * The database API that commands and queries use: a tagged `sql` template, and bulk methods that behave the same on
 * every engine.
 *
 * Every bulk method takes a set of rows, and needs a bounded number of round trips regardless of the number of rows.
 * Column and table names are identifiers, and must never come from user input. They are quoted, so any name
 * works. A table in another schema is written as `billing.Invoice`.
 *
 * Two values are the same key if they are equal under the column's type and collation. The result is as if the rows
 * were applied one at a time, in the given order. `test/support/databases/key-conformance.ts` tests both rules.
 */
import type { Row, SqlValue } from '../std/sql-values.ts'

export type { Row, SqlValue }

/**
 * A value that can be bound in the `sql` template. Use an array as in `in (${ids})`. On PostgreSQL, an array also works
 * in `any(${ids})` and `${tags}::text[]`.
 */
export type SqlParameter = SqlValue | readonly SqlValue[]

/** The constraint for row types. Unlike `Row`, it also accepts an interface, which TypeScript does not consider assignable to `Row`. */
export type RowOf<R> = { readonly [Column in keyof R]: SqlValue }

/** A statement from a query builder, as returned by Kysely's `compile()` or Drizzle's `toSQL()`. */
export type CompiledQuery =
  { readonly sql: string; readonly parameters: readonly unknown[] } | { readonly sql: string; readonly params: readonly unknown[] }

export interface SelectOptions {
  /** The columns to read. Default: all. */
  readonly columns?: readonly string[] | undefined
  /** If true, the rows are locked until the transaction ends. Default: true in a command, false in a query. */
  readonly lock?: boolean | undefined
}

/**
 * Additional select options that only Headrace itself uses.
 * - `keepsKeys`: take only the lock that an update of non-key columns needs. In PostgreSQL, that lock does not block
 *   transactions that reference the rows through a foreign key.
 * - `limit`: the engine may stop after this many rows.
 * - `rowKey`: the columns that identify a row. A locking read then repeats or fails with 'row-locked' rather than miss a row that
 *   another transaction replaces by DELETE and INSERT. With `columns`, its result is not defined.
 * - `waitsForWriters`: on MySQL, a read without `lock` takes shared locks, so that it waits for uncommitted rows.
 * - `isPrefetch`: no handler has asked for the rows yet. The read may miss a replaced row.
 */
export type InternalSelectOptions = SelectOptions & {
  readonly keepsKeys?: boolean
  readonly limit?: number | undefined
  readonly rowKey?: readonly string[]
  readonly waitsForWriters?: boolean
  readonly isPrefetch?: boolean
}

export interface InsertOptions {
  /**
   * The action for a row whose key already exists: 'fail' makes the call throw and fails the batch, and 'ignore' leaves
   * the existing row unchanged. Default: 'fail'.
   */
  readonly onConflict?: 'fail' | 'ignore' | undefined
}

export interface UpsertOptions {
  /** The columns whose values are added to those of an existing row, instead of replacing them. */
  readonly add?: readonly string[] | undefined
  /** The columns that are written only when a new row is inserted, such as `created_at`. Primary key columns are always insert-only. */
  readonly insertOnly?: readonly string[] | undefined
}

export interface ReturningOptions<R = Row> {
  /** The columns to return, with their values after the call. The method resolves with one row for each input row, in the same order. */
  readonly returning: readonly (keyof NoInfer<R> & string)[]
}

/**
 * The result type of an overloaded database method. Callers of the method see the type `Rows`. When TypeScript checks
 * an implementation against the overloads, it uses `any` for `R`, and this type then accepts any result. So an
 * implementation that returns only row counts is also a valid `Database`. TypeScript infers the argument types of such
 * an implementation only if all overloads have the same type parameters.
 */
type Returned<R, Rows> = unknown extends R ? R : Rows

/** The read-only database methods, which queries can use. */
export interface ReadDatabase {
  /**
   * Runs one SQL statement and returns its rows.
   *
   * ```ts
   * const [item] = await databases.shop.sql<{ units: number }>`select units from stock where sku = ${input.sku}`
   * ```
   *
   * Values are bound as parameters, and are never inserted into the SQL text.
   *
   * Do not specify the type parameter `Values`. It exists so that an implementation that does not support arrays still
   * compiles.
   */
  // biome-ignore lint/suspicious/noExplicitAny: only an implementation sees the constraint; callers get the default.
  sql<R extends RowOf<R> = Row, Values extends readonly any[] = readonly SqlParameter[]>(
    text: TemplateStringsArray,
    ...values: NoInfer<Values>
  ): Promise<R[]>
  /**
   * Runs a statement from a query builder, and returns its rows.
   *
   * ```ts
   * const rows = await databases.shop.run({ sql: 'select units from stock where sku = ?', params: ['tea'] })
   * ```
   */
  run<R extends RowOf<R> = Row>(query: CompiledQuery): Promise<R[]>
  /**
   * Returns the rows whose `column` has one of `values`, in no particular order.
   *
   * ```ts
   * const items = await databases.shop.selectIn<{ sku: string; units: number }>('stock', 'sku', ['tea', 'cup'])
   * const members = await databases.shop.selectIn('member', ['room', 'user'], [['a', 1], ['a', 2]])
   * ```
   *
   * Duplicate values count once. For a composite key, each value is an array.
   */
  selectIn<R extends RowOf<R> = Row>(
    table: string,
    column: string | readonly string[],
    values: readonly SqlValue[] | readonly (readonly SqlValue[])[],
    options?: SelectOptions,
  ): Promise<R[]>
}

/** Reads and writes a database inside the transaction of a batch. By default, the write methods return the number of changed rows. */
export interface Database extends ReadDatabase {
  /**
   * Inserts rows, and returns the `returning` columns of each row, such as an id that the database generated.
   *
   * ```ts
   * const rows = [{ buyer: 'ann', cents: 500 }]
   * const [invoice] = await databases.shop.insertMany<{ id: number }>('invoice', rows, { returning: ['id'] })
   * ```
   */
  insertMany<R extends RowOf<R> = Row>(
    table: string,
    rows: readonly Row[],
    options: ReturningOptions<R> & { readonly onConflict?: 'fail' | undefined },
  ): Promise<Returned<R, R[]>>
  /**
   * Inserts rows, and returns the `returning` columns of each row.
   *
   * ```ts
   * const rows = [{ sku: 'tea', units: 100 }]
   * const [added] = await databases.shop.insertMany('stock', rows, { onConflict: 'ignore', returning: ['sku'] })
   * ```
   *
   * Returns null for a row that was skipped because of `onConflict: 'ignore'`.
   */
  insertMany<R extends RowOf<R> = Row>(
    table: string,
    rows: readonly Row[],
    options: ReturningOptions<R> & InsertOptions,
  ): Promise<Returned<R, (R | null)[]>>
  /**
   * Inserts rows, and returns the number of inserted rows.
   *
   * ```ts
   * await databases.shop.insertMany('stock', [{ sku: 'tea', units: 100 }, { sku: 'cup', units: 20 }])
   * ```
   *
   * All rows must have the same columns.
   */
  insertMany<_R extends RowOf<_R> = Row>(table: string, rows: readonly Row[], options?: InsertOptions): Promise<number>
  /**
   * Finds each row by its `key` columns, and sets its other columns to the given values.
   *
   * ```ts
   * await databases.shop.updateMany('orders', 'id', [{ id: 'a', state: 'paid' }, { id: 'b', state: 'unpaid' }])
   * ```
   */
  updateMany(table: string, key: string | readonly string[], rows: readonly Row[]): Promise<number>
  /**
   * Finds each row by its `key` columns, and adds the given values to its other columns.
   *
   * ```ts
   * // Subtracts 3 from the units of tea.
   * await databases.shop.addMany('stock', 'sku', [{ sku: 'tea', units: -3 }])
   * ```
   */
  addMany(table: string, key: string | readonly string[], rows: readonly Row[]): Promise<number>
  /**
   * Upserts rows, and returns the `returning` columns of each inserted or updated row.
   *
   * ```ts
   * const rows = [{ sku: 'tea', units: 10 }]
   * const [item] = await databases.shop.upsertMany('stock', 'sku', rows, { add: ['units'], returning: ['units'] })
   * ```
   */
  upsertMany<R extends RowOf<R> = Row>(
    table: string,
    key: string | readonly string[],
    rows: readonly Row[],
    options: ReturningOptions<R> & UpsertOptions,
  ): Promise<Returned<R, R[]>>
  /**
   * Inserts each row, or updates the other columns if a row with the same `key` exists.
   *
   * ```ts
   * await databases.shop.upsertMany('stock', 'sku', [{ sku: 'tea', units: 100 }])
   * ```
   *
   * `key` must be a unique key, which may be a partial index. An existing row keeps its primary key.
   */
  upsertMany<_R extends RowOf<_R> = Row>(
    table: string,
    key: string | readonly string[],
    rows: readonly Row[],
    options?: UpsertOptions,
  ): Promise<number>
  /**
   * Deletes the rows whose `column` has one of `values`.
   *
   * ```ts
   * const deleted = await databases.shop.deleteIn('stock', 'sku', ['tea', 'cup'])
   * ```
   *
   * For a composite key, each value is an array, as in `selectIn`.
   */
  deleteIn(
    table: string,
    column: string | readonly string[],
    values: readonly SqlValue[] | readonly (readonly SqlValue[])[],
  ): Promise<number>
}

/** The declaration of a database in an app, created by a driver function such as `sqlite('stock', …)`. A handle holds no connection. */
export interface DatabaseHandle<Name extends string = string> {
  readonly kind: 'database'
  readonly name: Name
  /** The name of the engine, used in messages and metrics: 'sqlite', 'postgres' or 'mysql'. */
  readonly engine: string
  readonly options: Readonly<Record<string, unknown>>
}
