/**
 * Binds Drizzle to the database of a handler or a query. The clients are Drizzle's own classes, and their sessions send
 * statements to an `OrmSession`. Results have the form that Drizzle gives on `pg`, `mysql2` and `better-sqlite3`.
 */
import {
  createTableRelationsHelpers,
  DefaultLogger,
  type DrizzleConfig,
  extractTablesRelationalConfig,
  is,
  type Logger,
  NoopLogger,
  type RelationalSchemaConfig,
  type SQL,
  Table,
  type TablesRelationalConfig,
} from 'drizzle-orm'
import { MySqlDatabase, MySqlDialect, MySqlTable } from 'drizzle-orm/mysql-core'
import type { MySql2Database } from 'drizzle-orm/mysql2'
import { MySql2Session, MySql2Transaction } from 'drizzle-orm/mysql2/session'
import type { NodePgDatabase } from 'drizzle-orm/node-postgres'
import { PgDatabase, PgDialect, PgTable } from 'drizzle-orm/pg-core'
import { PgProxyTransaction, PgRemoteSession } from 'drizzle-orm/pg-proxy/session'
import { BaseSQLiteDatabase, SQLiteAsyncDialect, SQLiteTable } from 'drizzle-orm/sqlite-core'
import { SQLiteProxyTransaction, SQLiteRemoteSession } from 'drizzle-orm/sqlite-proxy/session'
import type { DatabaseHandle, ReadDatabase } from '../databases/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { checkNames } from '../std/options/bounds.ts'
import { queryMysql } from './mysql-driver.ts'
import { queryPostgres } from './postgres-driver.ts'
import { toObjects } from './row-objects.ts'
import { binderOf, engineOf, type OrmSession, refuseTransactionSettings } from './session.ts'
import { querySqlite } from './sqlite-driver.ts'

type AnySchema = Record<string, unknown>

export interface DrizzleOptions<Schema extends AnySchema> extends Pick<DrizzleConfig, 'logger' | 'casing'> {
  /** The tables and relations, as in `import * as schema from './schema.ts'`. */
  readonly schema: Schema
  /** How relational queries are written on MySQL. MariaDB lacks lateral joins, and needs 'planetscale'. Default: 'default'. */
  readonly mode?: 'default' | 'planetscale' | undefined
}

/** The result of a write without RETURNING on SQLite. */
export interface SqliteRunResult {
  readonly changes: number
  readonly lastInsertRowid: number | bigint
}

type Has<Schema, Kind> = [Extract<Schema[keyof Schema], Kind>] extends [never] ? false : true

/** The type of the Drizzle client for a schema. */
export type DrizzleClient<Schema extends AnySchema> =
  Has<Schema, PgTable> extends true
    ? NodePgDatabase<Schema>
    : Has<Schema, MySqlTable> extends true
      ? MySql2Database<Schema>
      : BaseSQLiteDatabase<'async', SqliteRunResult, Schema>

/** The part of the set-up that all clients of a database share. */
interface Setup {
  readonly schema: RelationalSchemaConfig<TablesRelationalConfig>
  readonly casing: Pick<DrizzleConfig, 'casing'>
  readonly logger: Logger
  readonly mode: 'default' | 'planetscale'
}

/** Creates the client for a session. Inside a transaction, the client also has `rollback()`. */
type CreateClient = (session: OrmSession, isTransaction: boolean) => object

/** Drizzle parses dates, times and intervals itself, and keeps arrays of decimals exact. These are the ids of those types. */
const textTypes: ReadonlySet<number> = new Set([1082, 1114, 1184, 1186, 1115, 1182, 1185, 1187, 1231])

function postgresClients({ schema, casing, logger }: Setup): CreateClient {
  const dialect = new PgDialect(casing)
  return (session, isTransaction) => {
    const remote = new PgRemoteSession(
      async (sql, params, method) => {
        const result = await queryPostgres(session, sql, params, { asArrays: method === 'all', textTypes })
        // Drizzle's proxy session resolves a write with `rows`. On `pg`, Drizzle resolves it with the whole result.
        return { rows: method === 'all' ? result.rows : (result as never) }
      },
      dialect,
      schema,
      { logger },
    )
    remote.count = async (sql: SQL) => Number((await remote.execute<{ rows: { count: string }[] }>(sql)).rows[0]?.count)
    const parts = [dialect, remote as never, schema] as const
    return isTransaction ? new PgProxyTransaction(...parts) : new PgDatabase(...parts)
  }
}

function mysqlClients({ schema, casing, logger, mode }: Setup): CreateClient {
  const dialect = new MySqlDialect(casing)
  return (session, isTransaction) => {
    const client = {
      query: ({ sql, ...options }: { sql: string }, params: readonly unknown[]) => queryMysql(session, sql, params, options),
      get connection(): never {
        throw new HeadraceError('statement-refused', "Drizzle's iterator() is not available inside a command or a query. Await the select.")
      },
    }
    const remote = new MySql2Session(client as never, dialect, schema, { logger, mode }) as never
    return isTransaction ? new MySql2Transaction(dialect, remote, schema, 0, mode) : new MySqlDatabase(dialect, remote, schema, mode)
  }
}

function sqliteClients({ schema, casing, logger }: Setup): CreateClient {
  const dialect = new SQLiteAsyncDialect(casing)
  return (session, isTransaction) => {
    const remoteOf = (asObjects: boolean) =>
      new SQLiteRemoteSession(
        async (sql, params, method) => {
          const { columns, rows, changes, lastInsertRowid } = await querySqlite(session, sql, params)
          if (method === 'run') return { changes, lastInsertRowid } as never
          const converted = asObjects && method !== 'values' ? toObjects(columns, rows) : rows
          return { rows: (method === 'get' ? converted[0] : converted) as never }
        },
        dialect,
        schema,
        undefined,
        { logger },
      )
    // Drizzle maps the rows of its query builders by position. The rows of raw SQL reach the app unchanged, as objects.
    const [remote, forRawSql] = [remoteOf(false), remoteOf(true)]
    const prepareQuery = remote.prepareQuery.bind(remote)
    remote.prepareQuery = (...args) => {
      const [, fields, , , mapResult] = args
      return fields === undefined && mapResult === undefined ? forRawSql.prepareQuery(...args) : prepareQuery(...args)
    }
    const parts = ['async', dialect, remote as never, schema] as const
    return isTransaction ? new SQLiteProxyTransaction(...parts) : new BaseSQLiteDatabase(...parts)
  }
}

const engines = {
  postgres: { clients: postgresClients, tableClass: PgTable, declaredWith: 'pgTable' },
  mysql: { clients: mysqlClients, tableClass: MySqlTable, declaredWith: 'mysqlTable' },
  sqlite: { clients: sqliteClients, tableClass: SQLiteTable, declaredWith: 'sqliteTable' },
}

/**
 * Sets up Drizzle for a database. Call the result with the database that a handler or a query receives, to get a
 * Drizzle client whose statements belong to that handler's transaction.
 *
 *   const orm = drizzleFor(shop, { schema })
 *   run: ({ databases }) => orm(databases.shop).select().from(item)…
 *
 * Throws 'option-invalid' if the schema has no tables for the database's engine.
 */
export function drizzleFor<Schema extends AnySchema>(
  handle: DatabaseHandle,
  options: DrizzleOptions<Schema>,
): (database: ReadDatabase) => DrizzleClient<Schema> {
  const engine = engineOf('drizzleFor', handle)
  const { schema: fullSchema = {}, casing, logger, mode = 'default' } = (options ?? {}) as Partial<DrizzleOptions<AnySchema>>
  checkNames('drizzleFor', options ?? {}, ['schema', 'casing', 'logger', 'mode'])
  const { clients, tableClass, declaredWith } = engines[engine]
  if (!Object.values(fullSchema).some((each) => is(each, Table) && is(each, tableClass)))
    throw new HeadraceError(
      'option-invalid',
      `'${handle.name}' is a ${engine} database, so the option 'schema' of drizzleFor must contain tables that ${declaredWith}() declares.`,
    )
  const { tables, tableNamesMap } = extractTablesRelationalConfig(fullSchema, createTableRelationsHelpers)
  const create = clients({
    schema: { fullSchema, schema: tables, tableNamesMap },
    casing: casing === undefined ? {} : { casing },
    logger: logger === true ? new DefaultLogger() : logger || new NoopLogger(),
    mode,
  })
  const clientOf = (session: OrmSession, isTransaction = false): object =>
    Object.assign(create(session, isTransaction), {
      async transaction<T>(body: (transaction: object) => Promise<T>, settings?: object): Promise<T> {
        // On SQLite, `behavior` selects when the write lock is taken. The batch already holds that lock.
        if (engine !== 'sqlite') refuseTransactionSettings(settings)
        return session.transaction((inner) => body(clientOf(inner, true)))
      },
    })
  return binderOf(engine, (session) => clientOf(session) as DrizzleClient<Schema>)
}
