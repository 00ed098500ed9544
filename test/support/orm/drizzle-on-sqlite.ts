/** Creates the client of Drizzle's `better-sqlite3` driver. That driver's own `drizzle()` would import the package `better-sqlite3`. */
import * as drizzle from 'drizzle-orm'
import { BetterSQLiteSession } from 'drizzle-orm/better-sqlite3/session'
import * as lite from 'drizzle-orm/sqlite-core'
import { betterSQLite3Codecs } from 'drizzle-orm-1/better-sqlite3/codecs'
import { isDrizzle1 } from './drizzle-version.ts'
import type { Untyped } from './shop.ts'

export function onSqlite(file: Untyped, options: Untyped): Untyped {
  if (isDrizzle1) {
    const { SQLiteDialect, SQLiteAsyncDatabase } = lite as Untyped
    const dialect = new SQLiteDialect({ codecs: betterSQLite3Codecs })
    return new SQLiteAsyncDatabase('sync', dialect, new BetterSQLiteSession(file, dialect, options.relations), options.relations)
  }
  const dialect = new lite.SQLiteSyncDialect(options)
  const { tables, tableNamesMap } = drizzle.extractTablesRelationalConfig(options.schema, drizzle.createTableRelationsHelpers)
  const relational = { fullSchema: options.schema, schema: tables, tableNamesMap }
  return new lite.BaseSQLiteDatabase('sync', dialect, new BetterSQLiteSession(file, dialect, relational) as never, relational)
}
