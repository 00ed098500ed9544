/** Builds the SQL scripts, one per engine, that users add to their own migrations to create the tables of a Headrace component. */
import { mysqlScript } from './mysql/migration-steps.ts'
import { postgresScript } from './postgres/migration-steps.ts'
import { sqliteScript } from './sqlite/migration-steps.ts'
import type { TablesByEngine } from './migration-steps.ts'

/**
 * The types of the SQL scripts, by engine. If the tables have only one migration step, the script is that step's SQL.
 * Its TypeScript type is then the string literal type of that SQL, because earlier releases exported that type.
 */
type Scripts<T extends TablesByEngine> = {
  readonly [Engine in keyof TablesByEngine]: T[Engine]['steps'] extends readonly [{ readonly sql: infer Sql }] ? Sql : string
}

export const scriptsOf = <T extends TablesByEngine>({ sqlite, postgres, mysql }: T): Scripts<T> =>
  ({ sqlite: sqliteScript(sqlite), postgres: postgresScript(postgres), mysql: mysqlScript(mysql) }) as Scripts<T>
