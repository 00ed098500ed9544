/**
 * Builds the clients of Drizzle 1.0. This file is also loaded with Drizzle 0.x, so it reads every name from its module's
 * namespace. `drizzle-orm-1` is the development dependency that provides the types of 1.0.
 *
 * A statement with a *mapper* comes from a query builder, and the codecs convert its values. Drizzle's own sessions read
 * such a statement without loss, and leave raw SQL to the driver's defaults. The proxy sessions do not tell their callback
 * about the mapper, so each statement gets a proxy session of its own.
 */
import * as drizzle from 'drizzle-orm'
import * as mysql from 'drizzle-orm/mysql-core'
import * as mysql2 from 'drizzle-orm/mysql2/session'
import * as pg from 'drizzle-orm/pg-core'
import * as pgProxy from 'drizzle-orm/pg-proxy/session'
import * as sqlite from 'drizzle-orm/sqlite-core'
import * as sqliteProxy from 'drizzle-orm/sqlite-proxy/session'
import type * as Drizzle1 from 'drizzle-orm-1'
import type * as Mysql1 from 'drizzle-orm-1/mysql-core'
import type * as MysqlSession1 from 'drizzle-orm-1/mysql2/session'
import type * as Pg1 from 'drizzle-orm-1/pg-core'
import type * as PgProxy1 from 'drizzle-orm-1/pg-proxy/session'
import type * as Sqlite1 from 'drizzle-orm-1/sqlite-core'
import type * as SqliteProxy1 from 'drizzle-orm-1/sqlite-proxy/session'
import type { OrmEngine } from '../../databases/orm-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type CreateClient, mysql2ClientOf } from './drizzle-client.ts'
import { queryPostgres } from './postgres-driver.ts'
import { requireUnbundled } from './require-unbundled.cjs'
import { toObjects } from './row-objects.ts'
import { querySqlite } from './sqlite-driver.ts'

export interface Drizzle1Options {
  readonly schema: Record<string, unknown>
  readonly relations?: object | undefined
  readonly logger: drizzle.Logger
  readonly jit?: boolean | undefined
  readonly codecs?: object | undefined
  readonly paramsInErrors?: boolean | undefined
}

/** The part of the set-up that all clients of a database share. */
interface Setup {
  readonly relations: Drizzle1.AnyRelations
  readonly dialectOptions: { readonly codecs: never; readonly useJitMappers: boolean }
  readonly options: { readonly logger: drizzle.Logger; readonly paramsInErrors: boolean }
}

export function drizzle1Clients(engine: OrmEngine, given: Drizzle1Options): CreateClient {
  const { defineRelations } = drizzle as unknown as typeof Drizzle1
  const { schema, relations = defineRelations(schema), logger, jit = false, codecs, paramsInErrors = false } = given
  let create: CreateClient | undefined
  // The codecs are loaded for the first client. While the app is being imported, Node.js may refuse to require them.
  return (session, isTransaction) => {
    create ??= { postgres: postgresClients, mysql: mysqlClients, sqlite: sqliteClients }[engine]({
      relations: relations as Drizzle1.AnyRelations,
      dialectOptions: { codecs: (codecs ?? driverCodecs(engine)) as never, useJitMappers: jit },
      options: { logger, paramsInErrors },
    })
    return create(session, isTransaction)
  }
}

/** Drizzle 0.x lacks these modules, so they cannot be imported. */
const codecsExports = {
  postgres: ['nodePgCodecs', 'drizzle-orm/node-postgres/codecs'],
  mysql: ['mysql2Codecs', 'drizzle-orm/mysql2/codecs'],
  sqlite: ['betterSQLite3Codecs', 'drizzle-orm/better-sqlite3/codecs'],
} as const

function driverCodecs(engine: OrmEngine): unknown {
  const [name, from] = codecsExports[engine]
  try {
    return requireUnbundled(from)[name]
  } catch (cause) {
    throw new HeadraceError(
      'option-invalid',
      `Could not load '${from}', as happens in a bundle. Import ${name} from that module, and pass it to drizzleFor as the option 'codecs'.`,
      { cause },
    )
  }
}

function postgresClients({ relations, dialectOptions, options }: Setup): CreateClient {
  const { PgAsyncDatabase, PgAsyncTransaction, PgDialect, pgRawTextOids } = pg as unknown as typeof Pg1
  const { PgRemoteSession } = pgProxy as unknown as typeof PgProxy1
  // The class is abstract only because it lacks `transaction()`, which `drizzleFor` adds.
  const Transaction = PgAsyncTransaction as unknown as typeof PgAsyncDatabase
  const dialect = new PgDialect(dialectOptions)
  return (session, isTransaction) => {
    const remoteOf = (mode?: string, isMapped = false) =>
      new PgRemoteSession(
        async (sql, params) => {
          const result = await queryPostgres(session, sql, params, {
            asArrays: mode === 'arrays',
            ...(isMapped && { textTypes: pgRawTextOids }),
          })
          // Drizzle's proxy session resolves a write with `rows`. On `pg`, Drizzle resolves it with the whole result.
          return { rows: mode === 'raw' ? (result as never) : result.rows }
        },
        dialect,
        relations,
        options,
      )
    const remote = remoteOf()
    remote.prepareQuery = (query, mode, name, mapper) =>
      remoteOf(mode, mapper !== undefined && mode !== 'call').prepareQuery(query, mode, name, mapper)
    return new (isTransaction ? Transaction : PgAsyncDatabase)(dialect, remote as never, relations)
  }
}

function mysqlClients({ relations, dialectOptions, options }: Setup): CreateClient {
  const { MySqlAsyncDatabase, MySqlDialect } = mysql as unknown as typeof Mysql1
  const { MySql2Session, MySql2Transaction } = mysql2 as unknown as typeof MysqlSession1
  const dialect = new MySqlDialect(dialectOptions)
  return (session, isTransaction) => {
    const parts = [dialect, new MySql2Session(mysql2ClientOf(session) as never, dialect, relations, options) as never, relations] as const
    return isTransaction ? new MySql2Transaction(...parts, 0) : new MySqlAsyncDatabase(...parts)
  }
}

function sqliteClients({ relations, dialectOptions, options }: Setup): CreateClient {
  const { SQLiteAsyncDatabase, SQLiteDialect } = sqlite as unknown as typeof Sqlite1
  const { SQLiteProxyTransaction, SQLiteRemoteSession } = sqliteProxy as unknown as typeof SqliteProxy1
  const dialect = new SQLiteDialect(dialectOptions)
  return (session, isTransaction) => {
    const remoteOf = (readBigInts: boolean) => {
      const all = async (sql: string, params: unknown[], rowMode?: 'array' | 'object') => {
        const { columns, rows } = await querySqlite(session, sql, params, { readBigInts })
        return rowMode === 'object' ? toObjects(columns, rows) : rows
      }
      const get = async (...args: Parameters<typeof all>) => (await all(...args))[0]
      const run = async (sql: string, params: unknown[]) => {
        const { changes, lastInsertRowid } = await querySqlite(session, sql, params)
        return { changes, lastInsertRowid }
      }
      return new SQLiteRemoteSession({ all, get, run } as never, dialect, relations, options)
    }
    const remote = remoteOf(false)
    remote.prepareQuery = (query, mode, prepare, method, mapper) =>
      remoteOf(mapper !== undefined).prepareQuery(query, mode, prepare, method, mapper)
    const parts = ['async', dialect, remote as never, relations] as const
    return isTransaction ? new SQLiteProxyTransaction(...parts) : new SQLiteAsyncDatabase(...parts)
  }
}
