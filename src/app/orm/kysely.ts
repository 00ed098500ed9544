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
  type TransactionSettings,
} from 'kysely'
import type { DatabaseHandle, ReadDatabase } from '../../databases/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { checkNames } from '../../std/options/bounds.ts'
import { isPlainRead } from '../../std/text/sql-text.ts'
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
 * Sets up Kysely for a database.
 *
 * ```ts
 * const orm = kyselyFor<{ stock: { sku: string; units: number } }>(shop)
 *
 * const soldOut = query('stock.sold-out', {
 *   input: z.object({}),
 *   databases: { shop },
 *   load: (_, { shop }) => orm(shop).selectFrom('stock').select('sku').where('units', '=', 0).execute(),
 * })
 * ```
 *
 * Call the result with the database that a handler or a query receives, to get a Kysely instance whose statements
 * belong to that handler's transaction.
 */
export function kyselyFor<Tables>(handle: DatabaseHandle, options: KyselyOptions = {}): (database: ReadDatabase) => Kysely<Tables> {
  const engine = engineOf('kyselyFor', handle)
  checkNames('kyselyFor', options, ['plugins', 'log', 'driver'])
  const { driver = {}, ...config } = options
  const { Adapter, Compiler, Introspector } = engines[engine]
  return binderOf(engine, (session, evict) => {
    const dialect: Dialect = {
      // On SQLite, Kysely would otherwise make each call wait for an open transaction, which may be waiting for that call.
      createAdapter: () => Object.defineProperty(new Adapter(), 'supportsMultipleConnections', { value: true }),
      createQueryCompiler: () => new Compiler(),
      createIntrospector: (kysely) => new Introspector(kysely),
      createDriver: () => driverOf(session, driver, evict),
    }
    return new Kysely<Tables>({ ...config, dialect })
  })
}

/** A transaction or a savepoint. Both are transactions of the session, so no name of the app reaches the database. */
interface Nested {
  readonly session: OrmSession
  readonly name?: string | undefined
}

class Connection implements DatabaseConnection {
  readonly #handlerSession: OrmSession
  readonly #options: DriverOptions
  /** The open transaction, followed by its savepoints. */
  readonly #nested: Nested[] = []
  #isReadOnly = false

  constructor(session: OrmSession, options: DriverOptions) {
    this.#handlerSession = session
    this.#options = options
  }

  get #session(): OrmSession {
    return this.#nested.at(-1)?.session ?? this.#handlerSession
  }

  async executeQuery<R>(query: CompiledQuery): Promise<QueryResult<R>> {
    if (this.#isReadOnly && this.#nested.length > 0 && !isPlainRead([query.sql]))
      throw new HeadraceError(
        'statement-refused',
        "A 'read only' transaction allows only a SELECT without locks and unknown functions. Remove setAccessMode() to run this statement.",
      )
    return engines[this.#session.engine].execute(this.#session, query, this.#options) as Promise<QueryResult<R>>
  }

  /** Reads the whole result at once, because an open cursor would block the other statements of the batch. */
  async *streamQuery<R>(query: CompiledQuery): AsyncIterableIterator<QueryResult<R>> {
    yield await this.executeQuery<R>(query)
  }

  async begin({ isolationLevel, accessMode }: TransactionSettings): Promise<void> {
    if (!this.#session.isSerializable) refuseTransactionSettings({ isolationLevel })
    this.#isReadOnly = accessMode === 'read only'
    await this.nest()
  }

  async nest(name?: string): Promise<void> {
    this.#nested.push({ session: await this.#session.begin(), name })
  }

  /** Ends the latest savepoint of that name and all later savepoints. Without a name, ends the transaction. */
  async end(how: 'commit' | 'rollBack', name?: string): Promise<void> {
    const index = this.#nested.findLastIndex((each) => each.name === name)
    if (index >= 0) await this.#nested.splice(index)[0]?.session[how]()
    else if (name !== undefined)
      throw new HeadraceError(
        'statement-refused',
        `The transaction has no savepoint ${JSON.stringify(name)}. Set it with savepoint() first.`,
      )
  }
}

const nothingToDo = async (): Promise<void> => {}

function driverOf(session: OrmSession, options: DriverOptions, evict: () => void): Driver {
  return {
    init: nothingToDo,
    // A destroyed instance refuses all calls, so the next command needs a new instance.
    destroy: async () => evict(),
    releaseConnection: nothingToDo,
    acquireConnection: async () => new Connection(session, options),
    beginTransaction: (connection: Connection, settings) => connection.begin(settings),
    commitTransaction: (connection: Connection) => connection.end('commit'),
    rollbackTransaction: (connection: Connection) => connection.end('rollBack'),
    savepoint: (connection: Connection, name) => connection.nest(name),
    releaseSavepoint: (connection: Connection, name) => connection.end('commit', name),
    async rollbackToSavepoint(connection: Connection, name) {
      await connection.end('rollBack', name)
      await connection.nest(name)
    },
  }
}
