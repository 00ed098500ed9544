/** The scripts that users put into migrations of their own, for a subject with tables on each engine. */
import { mysqlScript } from './mysql-steps.ts'
import { postgresScript } from './postgres-steps.ts'
import { sqliteScript } from './sqlite-steps.ts'
import type { TablesByEngine } from './steps.ts'

export const scriptsOf = ({ sqlite, postgres, mysql }: TablesByEngine): Record<keyof TablesByEngine, string> => ({
  sqlite: sqliteScript(sqlite),
  postgres: postgresScript(postgres),
  mysql: mysqlScript(mysql),
})
