/**
 * What an engine tells the owner about a table, so that the owner can predict the
 * effect of a write without sending it. An engine reports only what is certain.
 * For everything else the owner sends its writes and reads the rows again.
 */
import type { DatabaseHandle, ReadDatabase, SqlValue } from './contract.ts'

/** Stands for a value that only the database knows. */
export const unknown: unique symbol = Symbol('unknown')
export type Predicted = SqlValue | typeof unknown

export type NonNull = NonNullable<SqlValue>

/** How a type of column stores and compares values. */
export interface ValueType {
  /** Returns the value as it will be read back, or `unknown` if the database might change or refuse it. */
  store(value: NonNull): NonNull | typeof unknown
  /** Returns a text that is the same exactly for the stored values that the column treats as equal, or null if only the database can compare them. */
  fold(stored: NonNull): string | null
  /** Present for exact numbers. */
  readonly arithmetic?: {
    /** Like `store`, for an amount that is added to the column. */
    amount(value: NonNull): NonNull | typeof unknown
    /** Adds two results of `store` or `amount`. The sum may be out of the column's range. */
    sum(a: NonNull, b: NonNull): NonNull
  }
  /** True if a value that was read may be less precise than the stored one, as with a Date and microseconds. */
  readonly losesPrecision?: boolean
}

export interface ColumnSchema {
  readonly name: string
  readonly type: ValueType
  /** Like `type.store`, and also `unknown` for a value that NOT NULL or a check for `>= 0` refuses. */
  store(value: SqlValue): Predicted
  /** The value of a new row that omits the column. */
  readonly defaultValue: Predicted
  /** True if the database may set the column in any write, as it does for a generated column. */
  readonly isComputed: boolean
  /** True if a check or another expression reads the column, so that the database must see every version of it. */
  readonly isChecked: boolean
  /** True if the column is part of a unique index or a foreign key, so that a change concerns other rows. */
  readonly isRelated: boolean
}

export interface ForeignKey {
  /** The name of the parent table in lower case, without its schema. */
  readonly parent: string
  readonly columns: readonly string[]
  /** Null stands for the parent's primary key. */
  readonly parentColumns: readonly string[] | null
}

export interface TableSchema {
  /** The name as the app declares it. */
  readonly name: string
  /** The same for all names of one table. */
  readonly identity: string
  /** Changes whenever the table's definition changes. */
  readonly version: string
  /** In the order of `select *`. */
  readonly columns: ReadonlyMap<string, ColumnSchema>
  readonly primaryKey: readonly string[]
  /** The sets of columns that identify a row at all times, including the primary key. */
  readonly uniqueKeys: readonly (readonly string[])[]
  readonly foreignKeys: readonly ForeignKey[]
  /** Why a write may do more than store its row, as the end of a sentence about the table: 'has triggers'. Null if it cannot. */
  readonly sideEffects: string | null
  /** 'parent': deleting a row or changing a unique value may change other rows. 'child': such a write to any table may change this table. */
  readonly cascades: 'parent' | 'child' | null
  /** By column, the sequence that numbers it. Null if the engine has none, and continues from the highest value instead. */
  readonly sequences: ReadonlyMap<string, string> | null
}

export interface TableCatalog {
  /** Resolves with null if there is no such table. */
  describe(database: ReadDatabase, name: string): Promise<TableSchema | null>
  /**
   * Rejects with 'sql-conflict' if one of the tables has changed since it was described. It is called after the last
   * statement on these tables, when the locks of the transaction prevent further changes.
   */
  verify(database: ReadDatabase, tables: readonly TableSchema[]): Promise<unknown>
  /** Returns unused values of an integer column in ascending order. Without a sequence, they are greater than `above`. */
  nextIds(database: ReadDatabase, table: TableSchema, column: string, count: number, above: bigint): Promise<bigint[]>
}

/** The handle of a database that supports `table()`. */
export interface CatalogHandle extends DatabaseHandle {
  readonly tableCatalog?: TableCatalog
}
