/**
 * Builds the clients of Drizzle 0.x. This file is also loaded with Drizzle 1.0, where importing a removed name would be a
 * SyntaxError. So such names are read from their module's namespace.
 */
import * as drizzle from 'drizzle-orm'
import * as mysql from 'drizzle-orm/mysql-core'
import { MySql2Session, MySql2Transaction } from 'drizzle-orm/mysql2/session'
import * as pg from 'drizzle-orm/pg-core'
import * as pgProxy from 'drizzle-orm/pg-proxy/session'
import * as sqlite from 'drizzle-orm/sqlite-core'
import { SQLiteProxyTransaction, SQLiteRemoteSession } from 'drizzle-orm/sqlite-proxy/session'
import type { OrmEngine } from '../../databases/orm-contract.ts'
import { type CreateClient, mysql2ClientOf } from './drizzle-client.ts'
import { queryPostgres } from './postgres-driver.ts'
import { toObjects } from './row-objects.ts'
import { querySqlite } from './sqlite-driver.ts'

export interface Drizzle0Options extends Pick<drizzle.DrizzleConfig, 'casing'> {
  readonly schema: Record<string, unknown>
  readonly logger: drizzle.Logger
  readonly mode?: Setup['mode'] | undefined
}

/** The part of the set-up that all clients of a database share. */
interface Setup {
  readonly schema: drizzle.RelationalSchemaConfig<drizzle.TablesRelationalConfig>
  readonly casing: Pick<drizzle.DrizzleConfig, 'casing'>
  readonly logger: drizzle.Logger
  readonly mode: 'default' | 'planetscale'
}

export function drizzle0Clients(engine: OrmEngine, { schema, casing, logger, mode = 'default' }: Drizzle0Options): CreateClient {
  const { extractTablesRelationalConfig, createTableRelationsHelpers } = drizzle
  const { tables, tableNamesMap } = extractTablesRelationalConfig(schema, createTableRelationsHelpers)
  return { postgres: postgresClients, mysql: mysqlClients, sqlite: sqliteClients }[engine]({
    schema: { fullSchema: schema, schema: tables, tableNamesMap },
    casing: casing === undefined ? {} : { casing },
    logger,
    mode,
  })
}

/** Drizzle parses dates, times and intervals itself, and keeps arrays of decimals exact. These are the ids of those types. */
const textTypes: ReadonlySet<number> = new Set([1082, 1114, 1184, 1186, 1115, 1182, 1185, 1187, 1231])

function postgresClients({ schema, casing, logger }: Setup): CreateClient {
  const { PgDatabase, PgDialect } = pg
  const { PgProxyTransaction, PgRemoteSession } = pgProxy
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
    remote.count = async (sql: drizzle.SQL) => Number((await remote.execute<{ rows: { count: string }[] }>(sql)).rows[0]?.count)
    const parts = [dialect, remote as never, schema] as const
    return isTransaction ? new PgProxyTransaction(...parts) : new PgDatabase(...parts)
  }
}

function mysqlClients({ schema, casing, logger, mode }: Setup): CreateClient {
  const { MySqlDatabase, MySqlDialect } = mysql
  const dialect = new MySqlDialect(casing)
  return (session, isTransaction) => {
    const remote = new MySql2Session(mysql2ClientOf(session) as never, dialect, schema, { logger, mode }) as never
    return isTransaction ? new MySql2Transaction(dialect, remote, schema, 0, mode) : new MySqlDatabase(dialect, remote, schema, mode)
  }
}

function sqliteClients({ schema, casing, logger }: Setup): CreateClient {
  const { BaseSQLiteDatabase, SQLiteAsyncDialect } = sqlite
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
