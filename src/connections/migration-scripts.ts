/** Builds the SQL scripts, one per engine, that users add to their own migrations to create the tables of a Headrace component. */
import { mysqlScript } from './mysql/migration-steps.ts'
import { postgresScript } from './postgres/migration-steps.ts'
import { sqliteScript } from './sqlite/migration-steps.ts'
import type { TablesByEngine } from './migration-steps.ts'

/** The script of tables with only one step has the literal type of that step's SQL, because earlier releases exported it. */
type Scripts<T extends TablesByEngine> = {
  readonly [Engine in keyof TablesByEngine]: T[Engine]['steps'] extends readonly [{ readonly sql: infer Sql }] ? Sql : string
}

export const scriptsOf = <T extends TablesByEngine>({ sqlite, postgres, mysql }: T): Scripts<T> =>
  ({ sqlite: sqliteScript(sqlite), postgres: postgresScript(postgres), mysql: mysqlScript(mysql) }) as Scripts<T>
