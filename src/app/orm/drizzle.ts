/**
 * Binds Drizzle to the database of a handler or a query. The clients are Drizzle's own classes, and their sessions send
 * statements to an `OrmSession`. Results have the form that Drizzle gives on `pg`, `mysql2` and `better-sqlite3`.
 *
 * The types follow the version of Drizzle that the user has installed. A type that is valid in only one version has a
 * `@ts-ignore` in a doc comment, which is the only kind of comment that reaches the declaration file.
 */
// biome-ignore-all lint/suspicious/noTsIgnore: whether such a type is an error depends on the user's version of Drizzle.
import { DefaultLogger, type DrizzleConfig, is, NoopLogger, type Table } from 'drizzle-orm'
import { MySqlTable } from 'drizzle-orm/mysql-core'
import type { MySql2Database } from 'drizzle-orm/mysql2'
import type { NodePgDatabase } from 'drizzle-orm/node-postgres'
import { PgTable } from 'drizzle-orm/pg-core'
import { SQLiteTable } from 'drizzle-orm/sqlite-core'
import type { DatabaseHandle, ReadDatabase } from '../../databases/contract.ts'
import type { OrmEngine } from '../../databases/orm-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'
import { checkNames } from '../../std/options/bounds.ts'
import { drizzle0Clients } from './drizzle-0.ts'
import { drizzle1Clients } from './drizzle-1.ts'
import type { CreateClient } from './drizzle-client.ts'
import { drizzleMajorVersion } from './drizzle-version.ts'
import { binderOf, engineOf, type OrmSession, refuseTransactionSettings } from './session.ts'

type AnySchema = Record<string, unknown>

type ByVersion<In0, In1> = 'relations' extends keyof DrizzleConfig ? In1 : In0

export interface DrizzleOptions<Schema extends AnySchema>
  extends Pick<DrizzleConfig, keyof DrizzleConfig & ('logger' | 'casing' | 'jit' | 'paramsInErrors')> {
  /** The tables, as in `import * as schema from './schema.ts'`. In Drizzle 0.x, the schema also contains the relations. */
  readonly schema: Schema
  /** In Drizzle 0.x, how relational queries are written on MySQL. MariaDB lacks lateral joins, and needs 'planetscale'. Default: 'default'. */
  readonly mode?: ByVersion<'default' | 'planetscale', never> | undefined
  /** In Drizzle 1.0, replaces the codecs of `pg`, `mysql2` or `better-sqlite3`. */
  readonly codecs?: ByVersion<never, object> | undefined
  readonly relations?: undefined
}

/** The options for the relational queries of Drizzle 1.0. */
export interface DrizzleRelationsOptions<Relations extends AnySchema> extends Omit<DrizzleOptions<never>, 'schema' | 'relations'> {
  /** The result of `defineRelations`, which contains the tables. */
  readonly relations: Relations
  readonly schema?: undefined
}

/** The result of a write without RETURNING on SQLite. */
export interface SqliteRunResult {
  readonly changes: number
  readonly lastInsertRowid: number | bigint
}

type Has<Values, Kind> = [Extract<Values, Kind>] extends [never] ? false : true

/** @ts-ignore Only in Drizzle 0.x. */
type Sqlite0<Schema extends AnySchema> = import('drizzle-orm/sqlite-core').BaseSQLiteDatabase<'async', SqliteRunResult, Schema>
/** @ts-ignore Only in Drizzle 0.x. */
type Postgres0<Schema extends AnySchema> = NodePgDatabase<Schema>
/** @ts-ignore Only in Drizzle 0.x. */
type Mysql0<Schema extends AnySchema> = MySql2Database<Schema>
type Client0<Schema extends AnySchema> =
  Has<Schema[keyof Schema], PgTable> extends true
    ? Postgres0<Schema>
    : Has<Schema[keyof Schema], MySqlTable> extends true
      ? Mysql0<Schema>
      : Sqlite0<Schema>

/** In Drizzle 1.0, the table classes of all engines have the same type, and only the dialect tells them apart. */
type ByDialect<Tables, OnPostgres, OnMysql, OnSqlite> =
  Has<Tables, { readonly _: { readonly dialect: 'pg' } }> extends true
    ? OnPostgres
    : Has<Tables, { readonly _: { readonly dialect: 'mysql' } }> extends true
      ? OnMysql
      : OnSqlite

/** @ts-ignore Only in Drizzle 1.0. */
type Sqlite1<Relations> = import('drizzle-orm/sqlite-core').SQLiteAsyncDatabase<'async', SqliteRunResult, Relations>
/** @ts-ignore Only in Drizzle 1.0. */
type Client1<R> = ByDialect<R[keyof R]['table'], NodePgDatabase<R>, MySql2Database<R>, Sqlite1<R>>
/** @ts-ignore Only in Drizzle 1.0. */
type Defined<Schema> = import('drizzle-orm').ExtractTablesWithRelations<
  Record<never, never>,
  import('drizzle-orm').ExtractTablesFromSchema<Schema>
>
type RelationsOf<Schema> = Has<Schema[keyof Schema], Table> extends true ? Defined<Schema> : Schema

/** The type of the Drizzle client for a schema, or for the relations of Drizzle 1.0. */
export type DrizzleClient<Schema extends AnySchema> = 'relations' extends keyof DrizzleConfig
  ? Client1<RelationsOf<Schema>>
  : Client0<Schema>

const engines = {
  postgres: { tableClass: PgTable, declaredWith: 'pgTable' },
  mysql: { tableClass: MySqlTable, declaredWith: 'mysqlTable' },
  sqlite: { tableClass: SQLiteTable, declaredWith: 'sqliteTable' },
}

const optionNames = [
  ['schema', 'casing', 'logger', 'mode'],
  ['schema', 'relations', 'logger', 'jit', 'codecs', 'paramsInErrors'],
] as const

type AnyOptions = Partial<Omit<DrizzleOptions<AnySchema>, 'relations'>> & { readonly relations?: AnySchema | undefined }

function clientsFor(handle: DatabaseHandle, engine: OrmEngine, options: AnyOptions): CreateClient {
  const version = drizzleMajorVersion()
  const { schema = {}, relations } = options
  if (version === 1 && options.casing !== undefined)
    throw new HeadraceError(
      'option-invalid',
      "Drizzle 1.0 has no option 'casing'. Declare the tables with snakeCase.table() or camelCase.table().",
    )
  checkNames('drizzleFor', options, optionNames[version])
  if (relations !== undefined && options.schema !== undefined)
    throw new HeadraceError('option-invalid', "The option 'relations' of drizzleFor contains the tables. Remove the option 'schema'.")
  const { tableClass, declaredWith } = engines[engine]
  const tables = relations === undefined ? Object.values(schema) : Object.values(relations).map((each) => fieldOf(each, 'table'))
  if (!tables.some((each) => is(each, tableClass)))
    throw new HeadraceError(
      'option-invalid',
      `'${handle.name}' is a ${engine} database, so the option ${relations === undefined ? "'schema' of drizzleFor must contain" : "'relations' of drizzleFor must be the result of defineRelations() for"} tables that ${declaredWith}() declares.`,
    )
  const logger = options.logger === true ? new DefaultLogger() : options.logger || new NoopLogger()
  return (version === 0 ? drizzle0Clients : drizzle1Clients)(engine, { ...options, schema, logger })
}

/**
 * Sets up Drizzle for a database.
 *
 * ```ts
 * const orm = drizzleFor(shop, { schema }) // with the relations of Drizzle 1.0: { relations }
 *
 * const soldOut = query('stock.sold-out', {
 *   input: z.object({}),
 *   databases: { shop },
 *   load: (_, { shop }) => orm(shop).select().from(schema.stock).where(eq(schema.stock.units, 0)),
 * })
 * ```
 *
 * Call the result with the database that a handler or a query receives, to get a Drizzle client whose statements belong
 * to that handler's transaction.
 *
 * Throws 'option-invalid' if the schema has no tables for the database's engine, or if the version of Drizzle is not
 * supported.
 */
export function drizzleFor<Schema extends AnySchema>(
  handle: DatabaseHandle,
  options: DrizzleOptions<Schema> | ByVersion<never, DrizzleRelationsOptions<Schema>>,
): (database: ReadDatabase) => DrizzleClient<Schema> {
  const engine = engineOf('drizzleFor', handle)
  const create = clientsFor(handle, engine, options ?? {})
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
