/** Defines `table()`. Commands and queries declare the tables that they use, so that Headrace can batch their reads and writes. */
import type { DatabaseHandle, ReadDatabase, Row, RowOf, SqlValue } from '../databases/contract.ts'
import { checkOptions } from '../std/options/arguments.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { isQuotableName } from '../std/text/sql-names.ts'
import type { Defined, DefinedConditions } from './defined-values.ts'
import { type ColumnMapping, type ColumnOptions, mappingOf } from './column-mapping.ts'

export interface TableOptions<R = Record<string, unknown>> {
  /** If true, commands only read the table, and do not lock its rows. Default: false. */
  readonly readOnly?: boolean | undefined
  /**
   * The columns that the table's triggers set, such as `['updated_at']`. With this option you promise that the triggers
   * read no other rows, and change nothing else that commands read, nor another column that a live query reads. Without
   * it, Headrace reads every row again after each write to a table with triggers.
   */
  readonly triggersSet?: readonly (keyof R & string)[] | undefined
  /** With 'snake_case', the property `leaderId` stands for the column `leader_id`. Default: the names are the same. */
  readonly casing?: 'snake_case' | undefined
  /** The names, conversions and defaults of single properties, as in `{ tags: { json: true } }`. */
  readonly columns?: { readonly [Property in keyof R]?: ColumnOptions<R[Property]> | undefined } | undefined
  /** If true, rows have only the properties that `columns` lists. Default: false. */
  readonly hideOtherColumns?: boolean | undefined
}

/** Requires an entry in `columns` for each property whose type a database cannot store. */
interface Conversions<R> {
  readonly columns: {
    readonly [Property in keyof R as unknown extends R[Property]
      ? Property
      : R[Property] extends SqlValue | undefined
        ? never
        : Property]-?: unknown
  }
}

/**
 * A declared table. `Key` names the key columns, and `New` is the type of a row to insert. `Defaulted` names the key
 * columns that a new row may omit.
 */
export interface Table<R = unknown, Key extends keyof R = never, New = Partial<R>, Defaulted = never> {
  readonly kind: 'table'
  readonly database: DatabaseHandle
  readonly name: string
  /** The key columns. Empty if the table has no key, in which case the table supports only `insert`. */
  readonly keyColumns: readonly string[]
  /** Like `keyColumns`, `triggersSet` has the database's names here. */
  readonly options: Pick<TableOptions, 'readOnly' | 'triggersSet'>
  readonly mapping?: ColumnMapping | undefined
  /** A further check against the database. Resolves with the end of an error message about the table, or with null. */
  readonly findProblem?: ((database: ReadDatabase) => Promise<string | null>) | undefined
  /** Exists only for type inference. The property is never set at run time. */
  readonly types?: { readonly row: R; readonly key: Key; readonly new: New; readonly defaulted?: Defaulted }
}

export interface KeylessTable<R, New = Partial<R>, Defaulted = never> extends Table<R, never, New, Defaulted> {
  /**
   * Names the columns that identify a row.
   *
   * ```ts
   * const stock = table<{ sku: string; units: number }>(shop, 'stock').key('sku')
   * // A key of several columns is passed as an object: `carts.get({ buyer, sku })`.
   * const carts = table<{ buyer: string; sku: string }>(shop, 'cart').key('buyer', 'sku')
   * ```
   *
   * The columns must be the primary key or a unique index.
   */
  key<Key extends keyof R & string>(...columns: [Key, ...Key[]]): Table<R, Key, New, Defaulted>
}

/** Marks a table that has a key whose columns the types do not know. The key is then checked only at run time. */
export interface UntypedKey {
  readonly hasUntypedKey: true
}

type AnyKey<R> = Partial<R> | Extract<R[keyof R], NonNullable<SqlValue>>

/** Maps the names that a handler uses to the declared tables. */
export type Tables = Readonly<Record<string, Omit<Table, 'types'>>>

/** The value of the key column, or an object with the key columns if there are several. */
export type TableKey<R, Key extends keyof R, All = Key> = Key extends unknown
  ? [All] extends [Key]
    ? R[Key]
    : Pick<R, All & keyof R>
  : never

/** The type of an id from `nextId`, given the types of the key columns. */
export type TableId<Keys> = [Extract<Keys, number | bigint>] extends [never] ? Exclude<Keys, Date> : Extract<Keys, number | bigint>

/** Compares a column with values. A row whose column is null passes none of these comparisons. */
export interface Comparison<Value> {
  readonly gt?: Value
  readonly gte?: Value
  readonly lt?: Value
  readonly lte?: Value
  /** `not: null` matches every row that has a value. */
  readonly not?: Value | null
  /** At most 1,000 values. */
  readonly in?: readonly Value[]
}

/** The conditions that a row must all meet: for each column a value, null, or comparisons. */
export type Where<R> = { readonly [Column in keyof R]?: R[Column] | Comparison<NonNullable<R[Column]>> }

export type OrderBy<R> = { readonly [Column in keyof R]?: 'asc' | 'desc' }

export interface FindOptions<R, Key extends keyof R = never> {
  /** The columns to sort by, in the database's order. The key breaks ties, ascending. */
  readonly orderBy?: OrderBy<R> | readonly OrderBy<R>[] | undefined
  /** The maximum number of rows, up to 10,000. */
  readonly limit?: number | undefined
  /** The last row of the previous page, or undefined for the first page. The row needs the key and the columns of `orderBy`. */
  readonly after?: Readonly<Partial<R> & Pick<R, Key>> | undefined
}

/** The read methods of a table, which are available to queries and commands. */
export interface TableReader<R, Key extends keyof R, KeyValue = TableKey<R, Key>> {
  /**
   * Reads the row with this key, or returns null if there is no such row.
   *
   * ```ts
   * // Read independent rows together, so that they share a round trip.
   * const [item, order] = await Promise.all([tables.stock.get(input.sku), tables.orders.get(id)])
   * if (item === null) return reject('sku-unknown')
   * ```
   *
   * In a command, the row stays locked until the commit, unless the table is declared as `readOnly`.
   */
  get(key: KeyValue): Promise<Readonly<R> | null>
  /**
   * Reads the rows that meet the conditions, by default in the order of their keys.
   *
   * ```ts
   * const largest = await tables.orders.find(
   *   { buyer: input.buyer, state: { not: 'unpaid' } },
   *   { orderBy: { units: 'desc' }, limit: 10 },
   * )
   * ```
   *
   * In a command, it locks them like `get`. Without a limit, it fails if more than 10,000 rows match.
   */
  find<Given = unknown, Value = never, Generic = never>(
    where: DefinedConditions<Where<R>, R, Given, Value, Generic>,
    options: FindOptions<R, Key> | undefined,
  ): Promise<Readonly<R>[]>
  /**
   * Reads the rows that meet the conditions, in the order of their keys.
   *
   * ```ts
   * const open = await tables.orders.find({ buyer: input.buyer, state: 'open' })
   * const skus = open.map(({ sku }) => sku)
   * const scarce = await tables.stock.find({ sku: { in: skus }, units: { lt: 5 } })
   * ```
   *
   * In a command, it locks them like `get`. It fails if more than 10,000 rows match.
   */
  find<Given = unknown, Value = never, Generic = never>(
    where: DefinedConditions<Where<R>, R, Given, Value, Generic>,
  ): Promise<Readonly<R>[]>
  /**
   * Counts the rows that meet the conditions, and locks none of them.
   *
   * ```ts
   * const unpaid = await tables.orders.count({ buyer: input.buyer, state: 'unpaid' })
   * if (unpaid >= 3) return reject('too-many-unpaid')
   * ```
   */
  count<Given = unknown, Value = never, Generic = never>(where?: DefinedConditions<Where<R>, R, Given, Value, Generic>): Promise<number>
}

/** The methods that a command can call on a table without a key. */
export interface TableAppender<New> {
  /**
   * Inserts a row.
   *
   * ```ts
   * if (await tables.orders.get(id)) return reject('order-exists')
   * tables.orders.insert({ id, sku: input.sku, buyer: input.buyer, units: 1, state: 'open' })
   * return accept()
   * ```
   *
   * Omitted columns get their defaults.
   */
  insert<Given = unknown, Value = never, Generic = never>(row: Defined<New, Given, Value, Generic>): void
}

/** The methods of a table with a key, in a command. Writes take effect only if the handler returns `accept()`. */
export interface TableWriter<R, Key extends keyof R, New = Partial<R>, Defaulted = never, KeyValue = TableKey<R, Key>>
  extends TableReader<R, Key, KeyValue>,
    TableAppender<New & Pick<R, Exclude<Key, Defaulted>>> {
  /**
   * Reserves an unused value of the key's generated column, or of its only integer column.
   *
   * ```ts
   * const invoice = await tables.invoices.nextId()
   * tables.invoices.insert({ id: invoice, buyer: input.buyer, cents: 1_250 })
   * return accept({ invoice })
   * ```
   *
   * The reserved ids may have gaps.
   */
  nextId(): Promise<TableId<R[Key]>>
  /**
   * Sets columns of the row with this key.
   *
   * ```ts
   * const order = await tables.orders.get(id)
   * if (order?.state !== 'open') return reject('order-closed')
   * tables.orders.update(id, { state: 'paid' })
   * ```
   *
   * Does nothing if there is no such row.
   */
  update<Given = unknown, Value = never, Generic = never>(
    key: KeyValue,
    changes: Defined<Partial<Omit<R, Key>>, Given, Value, Generic>,
  ): void
  /**
   * Adds amounts to columns of the row with this key.
   *
   * ```ts
   * const item = await tables.stock.get(input.sku)
   * if (item === null || item.units < input.units) return reject('sold-out')
   * tables.stock.add(input.sku, { units: -input.units })
   * ```
   *
   * Does nothing if there is no such row. An amount given as a string is treated as an exact decimal.
   */
  add<Given = unknown, Value = never, Generic = never>(
    key: KeyValue,
    amounts: Defined<{ readonly [Column in Exclude<keyof R, Key>]?: number | bigint | string }, Given, Value, Generic>,
  ): void
  /**
   * Inserts a row, or updates the existing row with the same key.
   *
   * ```ts
   * // Creates the product, or adds the delivery to its stock.
   * tables.stock.upsert({ sku: input.sku, units: input.units }, { add: ['units'] })
   * return accept()
   * ```
   *
   * In an update, the values of the `add` columns are added to the stored values, and the `insertOnly` columns are left
   * unchanged.
   */
  upsert<Given = unknown, Value = never, Generic = never>(
    row: Defined<New & Pick<R, Exclude<Key, Defaulted>>, Given, Value, Generic>,
    options?: {
      readonly add?: readonly Exclude<keyof R, Key>[] | undefined
      readonly insertOnly?: readonly (keyof R)[] | undefined
    },
  ): void
  /**
   * Deletes the row with this key, if there is one.
   *
   * ```ts
   * for (const order of await tables.orders.find({ buyer: input.buyer, state: 'unpaid' })) {
   *   tables.orders.delete(order.id)
   * }
   * ```
   */
  delete(key: KeyValue): void
}

/** The methods that take a key, for a table with an `UntypedKey`. Other tables gain nothing. */
type WithUntypedKey<T, Method extends keyof TableWriter<unknown, never>> = T extends UntypedKey &
  Table<infer R, infer _Key, infer New, infer _Defaulted>
  ? Pick<Omit<TableWriter<R, never, New, never, AnyKey<R>>, 'nextId'> & Pick<TableWriter<R, keyof R>, 'nextId'>, Method>
  : unknown

/** The type of the `tables` object that is passed to a command's `run`. */
export type TableWriters<T extends Tables> = {
  readonly [Name in keyof T]: (T[Name] extends Table<infer R, infer Key, infer New, infer Defaulted>
    ? [Key] extends [never]
      ? TableAppender<New>
      : TableWriter<R, Key, New, Defaulted>
    : never) &
    WithUntypedKey<T[Name], Exclude<keyof TableWriter<unknown, never>, 'insert'>>
}

/** The type of the tables that are passed to a query's `load`. */
export type TableReaders<T extends Tables> = {
  readonly [Name in keyof T]: (T[Name] extends Table<infer R, infer Key, infer _New, infer _Defaulted> ? TableReader<R, Key> : never) &
    WithUntypedKey<T[Name], 'get'>
}

/**
 * Declares a table of a database.
 *
 * ```ts
 * const shop = sqlite('shop', {
 *   schema: 'create table if not exists stock (sku text primary key not null, units integer not null)',
 * })
 * const stock = table<{ sku: string; units: number }>(shop, 'stock').key('sku')
 * ```
 *
 * The first type argument is the row as it is read, and the optional second one is the row to insert. A table without
 * `.key()` has only `insert`.
 *
 * Headrace does not create the table, and checks the declaration against the database when the app starts. Throws
 * 'app-invalid', 'option-unknown' and 'option-invalid'.
 */
export function table<R extends RowOf<R> = Row, New = Partial<R>, Defaulted extends keyof R = never>(
  database: DatabaseHandle,
  name: string,
  options?: TableOptions<NoInfer<R>>,
): KeylessTable<R, New, Defaulted>
/**
 * Declares a table whose rows have values that need a conversion, such as JSON.
 *
 * ```ts
 * const products = table<{ sku: string; isListed: boolean; tags: string[] }>(shop, 'product', {
 *   casing: 'snake_case', // isListed is the column is_listed
 *   columns: { isListed: { fromDatabase: Boolean }, tags: { json: true } },
 * }).key('sku')
 * ```
 */
export function table<R extends object = Row, New = Partial<R>, Defaulted extends keyof R = never>(
  database: DatabaseHandle,
  name: string,
  options: TableOptions<NoInfer<R>> & Conversions<NoInfer<R>>,
): KeylessTable<R, New, Defaulted>
export function table(database: DatabaseHandle, name: string, options: TableOptions = {}): KeylessTable<Record<string, unknown>> {
  const parts = typeof name === 'string' ? name.split('.') : []
  if (database?.kind !== 'database')
    throw new HeadraceError('app-invalid', "The first argument of table() must be a database, as in table(sqlite('shop'), 'stock').")
  if (parts.length === 0 || !parts.every(isQuotableName) || /headrace_/i.test(name))
    throw new HeadraceError(
      'app-invalid',
      `The table name ${JSON.stringify(name)} is not valid: write it without SQL quotes or control characters, as in 'stock' or 'shop.stock'. Names with headrace_ are reserved.`,
    )
  checkOptions(`table '${name}'`, options, ['readOnly', 'triggersSet', 'casing', 'columns', 'hideOtherColumns'])
  const { readOnly = false, triggersSet = [] } = options
  if (typeof readOnly !== 'boolean') throw new HeadraceError('option-invalid', `readOnly of table '${name}' must be true or false.`)
  if (!Array.isArray(triggersSet) || !triggersSet.every((column) => typeof column === 'string'))
    throw new HeadraceError('option-invalid', `triggersSet of table '${name}' must be a list of columns, such as ['updated_at'].`)
  const { casing, columns, hideOtherColumns, ...plain } = options
  const mapping = mappingOf(name, { casing, columns, hideOtherColumns })
  const columnOf = (property: string): string => {
    const column = mapping === undefined ? property : mapping.ofProperty(property)?.name
    if (column !== undefined) return column
    throw new HeadraceError('app-invalid', `The table '${name}' ${mapping?.noSuchProperty(property)}`)
  }
  if (plain.triggersSet !== undefined) plain.triggersSet = triggersSet.map(columnOf)
  const declared = { kind: 'table', database, name, options: Object.freeze(plain), mapping } as const
  return Object.freeze({
    ...declared,
    keyColumns: [],
    key(...columns: string[]) {
      const isValid = columns.every(isQuotableName)
      if (!isValid || columns.length === 0 || new Set(columns).size < columns.length)
        throw new HeadraceError(
          'app-invalid',
          `The key of table '${name}' must name each column once, as in .key('id') or .key('post', 'fan').`,
        )
      // The list is not frozen, because every table call loops over it, and V8 is slow to iterate a frozen array.
      return Object.freeze({ ...declared, keyColumns: columns.map(columnOf) })
    },
  })
}

export function checkTables(owner: string, tables: Tables | undefined): void {
  for (const [name, declared] of Object.entries(tables ?? {})) {
    if ((declared as Tables[string] | null | undefined)?.kind !== 'table')
      throw new HeadraceError(
        'app-invalid',
        `'${name}' in the tables of ${owner} is not a table. Pass the value returned by table(database, '…').`,
      )
  }
}

/** Includes the databases of the tables. A database may occur more than once. */
export function databasesIn(declared?: {
  readonly databases?: Readonly<Record<string, DatabaseHandle>> | undefined
  readonly tables?: Tables | undefined
}): DatabaseHandle[] {
  return [...Object.values(declared?.databases ?? {}), ...Object.values(declared?.tables ?? {}).map(({ database }) => database)]
}
