/**
 * What a command and a query see of a database: a tagged `sql` template and
 * bulk verbs that mean the same on every engine.
 *
 * Every verb takes sets of rows and costs a bounded number of round trips,
 * whatever the number of rows. Column and table names are identifiers, never
 * input of a user: they are quoted, and refused when they are not plain names.
 * A table of another schema is named `billing.Invoice`.
 *
 * Two values are one key when the column says so, by its type and its collation.
 * Rows count one by one, in their order. `test-support/key-conformance.ts` holds both.
 */
export type SqlValue = string | number | bigint | boolean | null | Uint8Array | Date

/** A value of `sql`. A list stands in `in (${ids})`; on PostgreSQL also in `any(${ids})` and `${tags}::text[]`. */
export type SqlParameter = SqlValue | readonly SqlValue[]

/** A row, by column. Integers beyond 2^53 arrive as bigint, blobs as Uint8Array. */
export type Row = Readonly<Record<string, SqlValue>>

/** What a row may be typed as: also an interface, which is no `Row` for the compiler. */
export type RowOf<R> = { readonly [Column in keyof R]: SqlValue }

/** A statement of a query builder: what Kysely's `compile()` and Drizzle's `toSQL()` give. */
export type CompiledQuery =
  | { readonly sql: string; readonly parameters: readonly unknown[] }
  | { readonly sql: string; readonly params: readonly unknown[] }

export interface SelectOptions {
  /** The columns to read. Default: all. */
  readonly columns?: readonly string[] | undefined
  /** Lock the rows until the transaction ends. Default: true in a command, false in a query. */
  readonly lock?: boolean | undefined
}

/**
 * What Headrace itself may ask besides. `keepsKeys`: the lock of an update, which in PostgreSQL is not in the way of those who refer to the rows.
 * `limit`: the engine may stop once it has so many rows.
 */
export type InternalSelectOptions = SelectOptions & { readonly keepsKeys?: boolean; readonly limit?: number | undefined }

export interface InsertOptions {
  /** What to do with a row whose key exists: fail the batch, or leave the old row. Default: 'fail'. */
  readonly onConflict?: 'fail' | 'ignore' | undefined
}

export interface UpsertOptions {
  /** Columns that are added to those of a row that exists, instead of replacing them. */
  readonly add?: readonly string[] | undefined
  /** Columns that only a new row gets, such as `created_at`. Those of the primary key always are. */
  readonly insertOnly?: readonly string[] | undefined
}

export interface ReturningOptions<R = Row> {
  /** The verb resolves with these columns, as they are after the call: one row for each given row, in their order. */
  readonly returning: readonly (keyof NoInfer<R> & string)[]
}

/**
 * `Rows`, for a caller. The compiler checks an implementation of overloads with `any` for `R`, so
 * one that only counts is a `Database`, too. Its arguments are typed if all overloads have the same type parameters.
 */
type Returned<R, Rows> = unknown extends R ? R : Rows

/** Reads, as a query may do them. */
export interface ReadDatabase {
  /**
   * Runs one statement; values are bound, never pasted in. Returns its rows.
   * Leave `Values` out: it lets an implementation that knows no lists compile.
   */
  // biome-ignore lint/suspicious/noExplicitAny: only an implementation sees the constraint; callers get the default.
  sql<R extends RowOf<R> = Row, Values extends readonly any[] = readonly SqlParameter[]>(
    text: TemplateStringsArray,
    ...values: NoInfer<Values>
  ): Promise<R[]>
  /** Runs a statement that a query builder has made. Returns its rows. */
  run<R extends RowOf<R> = Row>(query: CompiledQuery): Promise<R[]>
  /**
   * The rows whose `column` has one of `values`, in no particular order; repeated
   * values count once. For a key of several columns each value is a list:
   * `selectIn('member', ['room', 'user'], [['a', 1], ['a', 2]])`.
   */
  selectIn<R extends RowOf<R> = Row>(
    table: string,
    column: string | readonly string[],
    values: readonly SqlValue[] | readonly (readonly SqlValue[])[],
    options?: SelectOptions,
  ): Promise<R[]>
}

/** Reads and writes inside the transaction of a batch. Write verbs return the number of rows changed. */
export interface Database extends ReadDatabase {
  /** Inserts rows, and returns columns of each, such as the id that the database has made. */
  insertMany<R extends RowOf<R> = Row>(
    table: string,
    rows: readonly Row[],
    options: ReturningOptions<R> & { readonly onConflict?: 'fail' | undefined },
  ): Promise<Returned<R, R[]>>
  /** Inserts rows, and returns columns of each; null for a row that was ignored. */
  insertMany<R extends RowOf<R> = Row>(
    table: string,
    rows: readonly Row[],
    options: ReturningOptions<R> & InsertOptions,
  ): Promise<Returned<R, (R | null)[]>>
  /** Inserts rows that all have the same columns. */
  insertMany<_R extends RowOf<_R> = Row>(table: string, rows: readonly Row[], options?: InsertOptions): Promise<number>
  /** Sets the other columns of the rows that `key` finds, to the values given. */
  updateMany(table: string, key: string | readonly string[], rows: readonly Row[]): Promise<number>
  /** Adds to the other columns of the rows that `key` finds: `{ sku: 'a', left: -3 }` takes three off. */
  addMany(table: string, key: string | readonly string[], rows: readonly Row[]): Promise<number>
  /** Upserts rows, and returns columns of the row that each has made or met. */
  upsertMany<R extends RowOf<R> = Row>(
    table: string,
    key: string | readonly string[],
    rows: readonly Row[],
    options: ReturningOptions<R> & UpsertOptions,
  ): Promise<Returned<R, R[]>>
  /** Inserts, or sets the other columns where `key` exists: a unique key, which may be a partial index. A row keeps its primary key. */
  upsertMany<_R extends RowOf<_R> = Row>(
    table: string,
    key: string | readonly string[],
    rows: readonly Row[],
    options?: UpsertOptions,
  ): Promise<number>
  /** Deletes the rows whose `column` has one of `values`. For a key of several columns each value is a list, as in `selectIn`. */
  deleteIn(
    table: string,
    column: string | readonly string[],
    values: readonly SqlValue[] | readonly (readonly SqlValue[])[],
  ): Promise<number>
}

/** A database as an app names it. Made by a driver: `sqlite('stock', …)`. It holds no connection. */
export interface DatabaseHandle<Name extends string = string> {
  readonly kind: 'database'
  readonly name: Name
  /** The engine, for messages and metrics: 'sqlite', 'postgres', 'mysql'. */
  readonly engine: string
  readonly options: Readonly<Record<string, unknown>>
}
