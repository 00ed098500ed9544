/**
 * Defines the table metadata that an engine reports to the owner, so that the owner can predict the effect of a write
 * without sending it. An engine reports only what is certain. In all other cases the owner sends its writes and reads
 * the rows again.
 */
import type { DatabaseHandle, ReadDatabase, SqlValue } from './contract.ts'

/** A placeholder for a value that the owner cannot predict, and must read from the database. */
export const unknown: unique symbol = Symbol('unknown')
export type Predicted = SqlValue | typeof unknown

/** Stands for a sequence whose name is computed. */
export const anySequence = '*'

export type NonNull = NonNullable<SqlValue>

/** A value's place in the order of its column. Compare ranks with `compareRanks` in `sql/ranks.ts`. */
export type Rank = number | string | { readonly nearest: number; readonly digits: string }

/** Describes how a column type stores and compares values. */
export interface ValueType {
  /** Returns the value as it will be read back, or `unknown` if the database might change or refuse it. */
  store(value: NonNull): NonNull | typeof unknown
  /**
   * Returns a comparison key for a stored value. Two values have the same key if and only if the column treats them as
   * equal. Returns null if only the database can compare the value.
   */
  fold(stored: NonNull): string | null
  /**
   * Ranks a stored value, or a value that stored values are compared with. Two ranks are equal only if the column treats
   * their values as equal. Returns null unless the database is certain to sort the value in this way.
   */
  rank?(value: NonNull): Rank | null
  /**
   * Converts a written value for which `store` returns `unknown`, as the column would, for example by rounding it.
   * Does not apply to a key or a condition, which the database compares unrounded.
   */
  readonly coerce?: (value: NonNull) => NonNull
  /** True if the values are numbers that are read as strings. */
  readonly isDecimal?: boolean
  /** Predicts the result of adding to the column. Defined only for exact numbers, such as integers and decimals. */
  readonly arithmetic?: {
    /** Converts an amount that is added to the column, in the same way that `store` converts a new value of the column. */
    amount(value: NonNull): NonNull | typeof unknown
    /** Adds two results of `store` or `amount`. The sum may be out of the column's range. */
    sum(a: NonNull, b: NonNull): NonNull
  }
}

export interface ColumnSchema {
  readonly name: string
  readonly type: ValueType
  /** Unlike `type.store`, also returns `unknown` for a value that violates NOT NULL or a `>= 0` check. */
  store(value: SqlValue): Predicted
  /** The value that the column gets when a row is inserted without it. */
  readonly defaultValue: Predicted
  /** The sequences that the default may advance, in lower case and without their schemas. See also `anySequence`. */
  readonly sequences: readonly string[]
  /** True if the default may read a clock that runs during a transaction. */
  readonly readsClock: boolean
  /** True if the database may set the column in any write, as it does for a generated column. */
  readonly isComputed: boolean
  /** True if only a new row can get a value, as with `generated always as identity`. An update ignores the value. */
  readonly isInsertOnly: boolean
  /** True if a check or another expression reads the column. The database must then receive every intermediate value. */
  readonly isChecked: boolean
  /** True if the column is part of a unique index or a foreign key, so that changing it affects other rows. */
  readonly isRelated: boolean
  /** True if a write to the column may change an index. Set only with `hidesChildTables`. */
  readonly isIndexed?: boolean
}

export interface ForeignKey {
  /** The name of the parent table in lower case, without its schema. */
  readonly parent: string
  readonly columns: readonly string[]
  /** The referenced columns of the parent table, or null for the parent's primary key. */
  readonly parentColumns: readonly string[] | null
  /** Whether the parent's deletes and updates cascade through this key. Set only with `hidesChildTables`. */
  readonly actions?: { readonly parentIdentity: string; readonly onDelete: boolean; readonly onUpdate: boolean }
}

/** A column default that reads the clock. See `sql/time-defaults.ts`. */
export interface TimeDefault {
  readonly column: string
  /** The SQL of the default, split at each reading of the clock. */
  readonly parts: readonly string[]
  /** The smallest difference between two times that the column is taken to keep. */
  readonly stepUs: number
  /** True if a trigger, a check, a generated column, a policy or a domain may compare one of the table's default times with the clock. */
  readonly isGuarded: boolean
}

/** A reading of the database's clock, in microseconds since 1970. */
export interface Clock {
  readonly currentUs: number
  /** The time that `default now()` gives, which may be the start of the transaction. */
  readonly defaultUs: number
}

export interface TableSchema {
  /** The name of the table as the app declares it. */
  readonly name: string
  /** A canonical identifier of the table. All names that refer to the same table have the same identity. */
  readonly identity: string
  /** The identities of the table's partitions and inheritance children, whose rows are also rows of this table. */
  readonly descendants?: readonly string[]
  /** True for a partition or an inheritance child. */
  readonly hasParent?: boolean
  /** True if a write to any table may change which rows of this table are visible, as with a policy that has a subquery. */
  readonly readsOtherRows?: boolean
  /** True for a view, and for a foreign or virtual table. Any write may change its rows, and it cannot get an index. */
  readonly isView?: boolean
  readonly hasRowSecurity?: boolean
  /** True if this schema ignores the table's row-level security, because the account bypasses it. Another role may not. */
  readonly bypassesRowSecurity?: boolean
  /** True if a policy or a lack of privileges may hide rows from the account, unless it chooses a tenant or a role. */
  readonly hidesRows?: boolean
  /** A string that changes whenever the table's definition changes. */
  readonly version: string
  /** The columns by name, in the order of `select *`. */
  readonly columns: ReadonlyMap<string, ColumnSchema>
  readonly primaryKey: readonly string[]
  /** The sets of columns that identify a row at all times, including the primary key. */
  readonly uniqueKeys: readonly (readonly string[])[]
  readonly foreignKeys: readonly ForeignKey[]
  readonly timeDefaults?: readonly TimeDefault[]
  /** True if `default now()` gives all statements of a transaction the same time. */
  readonly hasTransactionClock?: boolean
  /** Why a write may do more than store its row, or null. It completes a sentence about the table, such as 'has triggers'. */
  readonly sideEffects: string | null
  /**
   * The writes that a foreign key carries on to the rows that reference this table: deletes, and updates of the listed
   * columns. Null if there are none, and with `hidesChildTables`.
   */
  readonly cascades: { readonly onDelete: boolean; readonly onUpdateOf: readonly string[] } | null
  /**
   * Set if a write may be checked only at the commit. 'keys' stands for foreign keys from or to the table, and for
   * unique and exclusion constraints. 'triggers' stands for constraint triggers, which may check anything, and for
   * ordinary triggers that may write a table with a deferred constraint.
   */
  readonly deferred?: 'keys' | 'triggers' | null
  /** True if a trigger or an expression of the table may change a setting. Even with `triggersSet`, its writes then keep their place. */
  readonly changesSettings?: boolean
  /** True if a policy may write or change a setting. Commands then cannot share their reads. */
  readonly readHasEffects?: boolean
  /** True if a default or a check may read the session's last generated id, as with `currval`. Commands then cannot share their writes or ids. */
  readonly readsLastId?: boolean
  /** False if the account may not lock the table's rows. */
  readonly isLockable?: boolean
  /** Set if an upsert that changes no column locks its row only with the option `locksRows`. False if that option may fail. */
  readonly upsertMayLock?: boolean
  /** The sequence of each column. Null if the engine has no sequences, and continues from the highest value instead. */
  readonly sequences: ReadonlyMap<string, string> | null
  /** The column that an engine without sequences numbers itself, if a new row has no value for it. */
  readonly autoIncrement?: string | undefined
  /** True if a rule, ON CONFLICT or RAISE(IGNORE) may skip a write, or turn it into another one. */
  readonly rewritesWrites?: boolean
  /**
   * True if `triggersSet` does not cover the table's side effects. For example, a write may be skipped, hidden or sent to
   * another table, or a default may use other rows.
   */
  readonly needsFallback?: boolean
  /** True if a trigger may notice the order of the writes, because it writes, takes a number or reads the clock. */
  readonly needsOrder?: boolean
  /** True if a column is set by each update that changes its row, as with ON UPDATE CURRENT_TIMESTAMP. */
  readonly marksChanges?: boolean
}

/** The indexes of a table, and the SQL that is needed to add another one. */
export interface TableIndexes {
  readonly indexes: readonly {
    /** An expression has an empty name. */
    readonly columns: readonly string[]
    readonly isUnique: boolean
    /** The descending columns. Set if the engine sorts all rows unless an index has the whole order, or its reverse. */
    readonly descending?: readonly string[]
  }[]
  /** The quoted name of the table. */
  readonly table: string
  /** Returns a column as CREATE INDEX needs it. */
  sqlOf(column: string): string
}

export interface TableCatalog {
  /**
   * True if the catalog cannot tell which foreign keys reference a table. Any index may then be referenced, and any
   * change of an index may cascade into a table that is not declared.
   */
  readonly hidesChildTables?: boolean
  /** True if an ascending order puts nulls last, and a descending order puts them first. */
  readonly sortsNullsLast?: boolean
  /** True if reads of several tables share a round trip, so that it pays to read predicted rows early. */
  readonly prefetches?: boolean
  /**
   * Returns true if an UPDATE or DELETE by this key misses a row that another transaction replaces by DELETE and INSERT.
   * Such a write is preceded by a locking read with the option `rowKey`.
   */
  missesReplacedRows?(table: TableSchema, key: readonly string[]): boolean
  /** Returns false if another connection would find another table under this name, or wait for this transaction's lock on it. */
  isOpenToOthers?(database: ReadDatabase, table: TableSchema): Promise<boolean>
  /** Returns true if reading the table or view may run a function that writes. The name may differ from the real one in case. */
  readMayWrite?(database: ReadDatabase, name: string): Promise<boolean>
  /**
   * Waits until the transactions that are prepared now, and have written these tables or their parents, have ended. Null
   * stands for all tables. Rejects with 'row-locked' after the timeout for locks. An engine may leave the wait to its locks.
   */
  awaitPrepared?(database: ReadDatabase, tables: readonly TableSchema[] | null): Promise<unknown>
  /** Resolves with null for a view, or for any other table whose own indexes do not show how it is read. */
  indexesOf?(database: ReadDatabase, name: string): Promise<TableIndexes | null>
  /** Reads the schema of a table. Resolves with null if the table does not exist. For `forAnyRole`, see `bypassesRowSecurity`. */
  describe(database: ReadDatabase, name: string, forAnyRole?: boolean): Promise<TableSchema | null>
  /**
   * Rejects with 'sql-conflict' if one of the tables has been altered since `describe` read it. Called after the last
   * statement on these tables, when the transaction's locks prevent further changes. If one of the tables has `timeDefaults`,
   * resolves with the database's time.
   */
  verify(database: ReadDatabase, tables: readonly TableSchema[]): Promise<Clock | undefined>
  /** Resolves with true if the session's search path has made the table's name mean another table, or none. */
  isHidden?(database: ReadDatabase, table: TableSchema): Promise<boolean>
  /**
   * Reserves unused values of an integer column, in ascending order. Once the batch has committed, they are never returned
   * again. SQLite calls `onTaken` if it may have given the last value to a row without an id, later in the batch.
   */
  nextIds(database: ReadDatabase, table: TableSchema, column: string, count: number, onTaken?: () => void): Promise<bigint[]>
  /**
   * Returns the lowest stored value of the column that is not below `id`, and waits for uncommitted rows. Set if the engine
   * numbers rows with a counter that a rollback does not lower, and that `nextIds` cannot raise.
   */
  lowestIdFrom?(database: ReadDatabase, table: TableSchema, column: string, id: bigint): Promise<bigint | null>
}

/** The handle of a database that supports `table()`. */
export interface CatalogHandle extends DatabaseHandle {
  readonly tableCatalog?: TableCatalog
}
