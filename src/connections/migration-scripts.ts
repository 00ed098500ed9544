/** The scripts that users put into migrations of their own, for a subject with tables on each engine. */
import { mysqlScript } from './mysql/migration-steps.ts'
import { postgresScript } from './postgres/migration-steps.ts'
import { sqliteScript } from './sqlite/migration-steps.ts'
import type { TablesByEngine } from './migration-steps.ts'

/** The script of a single step is that step. Releases have offered its text as the type, too. */
type Scripts<T extends TablesByEngine> = {
  readonly [Engine in keyof TablesByEngine]: T[Engine]['steps'] extends readonly [{ readonly sql: infer Sql }] ? Sql : string
}

export const scriptsOf = <T extends TablesByEngine>({ sqlite, postgres, mysql }: T): Scripts<T> =>
  ({ sqlite: sqliteScript(sqlite), postgres: postgresScript(postgres), mysql: mysqlScript(mysql) }) as Scripts<T>
