/** Builds the SQL scripts, one per engine, that users add to their own migrations to create the tables of a Headrace component. */
import { mysqlScript } from './mysql/migration-steps.ts'
import { postgresScript } from './postgres/migration-steps.ts'
import { sqliteScript } from './sqlite/migration-steps.ts'
import type { TablesByEngine } from './migration-steps.ts'

export const scriptsOf = ({ sqlite, postgres, mysql }: TablesByEngine): Readonly<Record<keyof TablesByEngine, string>> => ({
  sqlite: sqliteScript(sqlite),
  postgres: postgresScript(postgres),
  mysql: mysqlScript(mysql),
})
