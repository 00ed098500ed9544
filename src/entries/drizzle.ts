/** `headrace/drizzle`: Drizzle inside commands and queries. Needs the package `drizzle-orm`. */
export {
  type DrizzleClient,
  type DrizzleOptions,
  type DrizzleRelationsOptions,
  drizzleFor,
  type SqliteRunResult,
} from '../app/orm/drizzle.ts'
export { type DrizzleTable, type TableOfOptions, tableOf } from '../app/orm/drizzle-tables.ts'
