/**
 * Each database of the sale is a SQLite file, unless an environment variable names
 * a server. For example, STOCK_URL=postgres://… moves the stock to PostgreSQL.
 * The commands are the same for every engine.
 */
import type { DatabaseHandle } from 'headrace'
import { sqlite } from 'headrace/sqlite'

/** The parts of the schema that differ between the engines. */
interface Dialect {
  /** The type of an auto-incrementing primary key. */
  readonly counter: string
  /** A table option that makes keys case-sensitive. By default, MySQL treats 'Ann' and 'ann' as the same key. */
  readonly exactly: string
}

const dialects = {
  sqlite: { counter: 'integer primary key', exactly: '' },
  postgres: { counter: 'bigint generated always as identity primary key', exactly: '' },
  mysql: { counter: 'bigint auto_increment primary key', exactly: ' collate utf8mb4_bin' },
} satisfies Record<string, Dialect>

export async function databaseOf<const Name extends string>(
  name: Name,
  schema: (dialect: Dialect) => string,
): Promise<DatabaseHandle<Name>> {
  const url = process.env[`${name.toUpperCase()}_URL`]
  if (url === undefined || url === '') return sqlite(name, { schema: schema(dialects.sqlite) })
  // An engine is imported only when it is used, because its client library may not be installed.
  if (url.startsWith('postgres')) return (await import('headrace/postgres')).postgres(name, { url, schema: schema(dialects.postgres) })
  return (await import('headrace/mysql')).mysql(name, { url, schema: schema(dialects.mysql) })
}
