/** Binds Kysely to the database of a handler or a query, through a Kysely driver that sends its statements to an `OrmSession`. */
import {
  type CompiledQuery,
  type DatabaseConnection,
  type Dialect,
  type Driver,
  Kysely,
  type KyselyConfig,
  MysqlAdapter,
  MysqlIntrospector,
  MysqlQueryCompiler,
  PostgresAdapter,
  PostgresIntrospector,
  PostgresQueryCompiler,
  type QueryResult,
  SqliteAdapter,
  SqliteIntrospector,
  SqliteQueryCompiler,
} from 'kysely'
import type { DatabaseHandle, ReadDatabase } from '../databases/contract.ts'
import { checkNames } from '../std/options/bounds.ts'
import { type MysqlConversionOptions, queryMysql } from './mysql-driver.ts'
import { type PostgresTypes, queryPostgres } from './postgres-driver.ts'
import { toObjects } from './row-objects.ts'
import { binderOf, engineOf, type OrmSession, refuseTransactionSettings } from './session.ts'
import { querySqlite } from './sqlite-driver.ts'

export interface KyselyOptions extends Pick<KyselyConfig, 'plugins' | 'log'> {
  /**
   * The options of your own pool that convert values: `types` of `pg`, or `timezone`, `typeCast` and similar options of
   * `mysql2`. Default: the driver's defaults, and the global type parsers of `pg`.
   */
  readonly driver?: DriverOptions | undefined
}

type DriverOptions = MysqlConversionOptions & { readonly types?: PostgresTypes | undefined }
type Execute = (session: OrmSession, query: CompiledQuery, options: DriverOptions) => Promise<QueryResult<unknown>>

const executePostgres: Execute = async (session, { sql, parameters }, { types }) => {
  const { command, rowCount, rows } = await queryPostgres(session, sql, parameters, { types })
  return ['INSERT', 'UPDATE', 'DELETE', 'MERGE'].includes(command) ? { numAffectedRows: BigInt(rowCount ?? 0), rows } : { rows }
}

const executeMysql: Execute = async (session, { sql, parameters }, options) => {
  const [result] = await queryMysql(session, sql, parameters, options)
  if (Array.isArray(result)) return { rows: result }
  const { insertId, affectedRows, changedRows } = result as Record<'insertId' | 'affectedRows' | 'changedRows', number | string>
  const counts = { numAffectedRows: BigInt(affectedRows), numChangedRows: BigInt(changedRows), rows: [] }
  return insertId === 0 ? counts : { insertId: BigInt(insertId), ...counts }
}

const executeSqlite: Execute = async (session, { sql, parameters }) => {
  const { columns, rows, changes, lastInsertRowid } = await querySqlite(session, sql, parameters)
  if (columns.length > 0) return { rows: toObjects(columns, rows) }
  return { insertId: BigInt(lastInsertRowid), numAffectedRows: BigInt(changes), rows: [] }
}

const engines = {
  postgres: { Adapter: PostgresAdapter, Compiler: PostgresQueryCompiler, Introspector: PostgresIntrospector, execute: executePostgres },
  mysql: { Adapter: MysqlAdapter, Compiler: MysqlQueryCompiler, Introspector: MysqlIntrospector, execute: executeMysql },
  sqlite: { Adapter: SqliteAdapter, Compiler: SqliteQueryCompiler, Introspector: SqliteIntrospector, execute: executeSqlite },
}

/**
 * Sets up Kysely for a database. Call the result with the database that a handler or a query receives, to get a Kysely
 * instance whose statements belong to that handler's transaction.
 *
 *   const orm = kyselyFor<Tables>(shop)
 *   run: ({ databases }) => orm(databases.shop).selectFrom('item')…
 */
export function kyselyFor<Tables>(handle: DatabaseHandle, options: KyselyOptions = {}): (database: ReadDatabase) => Kysely<Tables> {
  const engine = engineOf('kyselyFor', handle)
  checkNames('kyselyFor', options, ['plugins', 'log', 'driver'])
  const { driver = {}, ...config } = options
  const { Adapter, Compiler, Introspector } = engines[engine]
  return binderOf(engine, (session) => {
    const dialect: Dialect = {
      // On SQLite, Kysely would otherwise make each call wait for an open transaction, which may be waiting for that call.
      createAdapter: () => Object.defineProperty(new Adapter(), 'supportsMultipleConnections', { value: true }),
      createQueryCompiler: () => new Compiler(),
      createIntrospector: (kysely) => new Introspector(kysely),
      createDriver: () => driverOf(session, driver),
    }
    return new Kysely<Tables>({ ...config, dialect })
  })
}

class Connection implements DatabaseConnection {
  /** While Kysely has a transaction on this connection, this is the session of that transaction. */
  session: OrmSession
  readonly #options: DriverOptions

  constructor(session: OrmSession, options: DriverOptions) {
    this.session = session
    this.#options = options
  }

  executeQuery<R>(query: CompiledQuery): Promise<QueryResult<R>> {
    return engines[this.session.engine].execute(this.session, query, this.#options) as Promise<QueryResult<R>>
  }

  /** Reads the whole result at once, because an open cursor would block the other statements of the batch. */
  async *streamQuery<R>(query: CompiledQuery): AsyncIterableIterator<QueryResult<R>> {
    yield await this.executeQuery<R>(query)
  }
}

const nothingToDo = async (): Promise<void> => {}

function driverOf(session: OrmSession, options: DriverOptions): Driver {
  return {
    init: nothingToDo,
    destroy: nothingToDo,
    releaseConnection: nothingToDo,
    acquireConnection: async () => new Connection(session, options),
    async beginTransaction(connection: Connection, settings) {
      refuseTransactionSettings(settings)
      connection.session = await session.begin()
    },
    commitTransaction: (connection: Connection) => connection.session.commit(),
    rollbackTransaction: (connection: Connection) => connection.session.rollBack(),
  }
}
