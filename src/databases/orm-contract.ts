/**
 * Defines how the ORM clients in `src/app/orm` send statements to an engine. An ORM's statement is a call of `run` with an
 * additional `orm` field, so it is ordered, tracked and refused like every other call. The engine passes the result to
 * `receive` in the form that its driver provides, and `run` resolves with no rows.
 */
import type { HeadraceError } from '../std/errors/errors.ts'
import type { ReadDatabase, SqlValue } from './contract.ts'

export interface PostgresOrmResult {
  readonly command: string
  readonly rowCount: number | null
  readonly fields: readonly { readonly name: string; readonly dataTypeID: number }[]
  /** The values by position, as the text that the server sent. */
  readonly rows: readonly (readonly (string | null)[])[]
}

/** The result as `mysql2` provides it: the rows or the result header, and the fields. */
export type MysqlOrmResult = readonly [result: unknown, fields: unknown]

export interface SqliteOrmResult {
  /** The columns, each with the type that its table declares. Empty if the statement is a write without RETURNING. */
  readonly columns: readonly { readonly name: string; readonly type: string | null }[]
  /** The values by position. Integers beyond 2^53 are bigint. */
  readonly rows: readonly (readonly SqlValue[])[]
  /** The number of changed rows and the last inserted rowid. Both are 0 if the statement has result columns. */
  readonly changes: number
  readonly lastInsertRowid: number | bigint
}

export interface OrmResults {
  readonly postgres: PostgresOrmResult
  readonly mysql: MysqlOrmResult
  readonly sqlite: SqliteOrmResult
}

export type OrmEngine = keyof OrmResults

export interface OrmOptions<Engine extends OrmEngine = OrmEngine> {
  /** The engine that the statement was written for. Any other engine refuses the statement. */
  readonly engine: Engine
  receive(result: OrmResults[Engine]): void
  /** Receives the error of `mysql2`. Headrace's own error omits it as a cause, because it contains the statement's values. */
  receiveError(error: Error): void
  /** The options with which `mysql2` reads the result, such as `rowsAsArray`. On SQLite, `readBigInts` makes every integer a bigint. */
  readonly readOptions?: Readonly<Record<string, unknown>> | undefined
  /** The number of the ORM's transactions that the statement belongs to. */
  readonly depth: number
  /** Set for a statement that sets, releases or rolls back to a savepoint of the ORM. Only such statements may do that. */
  readonly savepoint?: 'set' | 'release' | 'rollback' | undefined
  /**
   * Set for a statement inside a savepoint of the ORM. If the database refuses the statement's data, the engine passes
   * the error to this function, and does not count it as a vote to abort. The ORM may then roll back to its savepoint.
   */
  readonly recover?: ((error: HeadraceError) => void) | undefined
  /** If set, the engine sends nothing and fails the call with this error, which is a vote to abort. */
  readonly failure?: HeadraceError | undefined
}

/** For each database object that an ORM client uses, `inner` is the ORM's open transaction. See `orm/transaction-level.ts`. */
export const ormTopLevels = new WeakMap<ReadDatabase, { readonly inner: object | null }>()

/** The argument of `run` for a statement of an ORM. */
export interface OrmQuery {
  readonly sql: string
  readonly params: readonly unknown[]
  readonly orm: OrmOptions
}
