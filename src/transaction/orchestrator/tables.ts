/** The tables of a saga log in PostgreSQL and MySQL: for `schema` of the database, or a migration of your own. Safe to run again. */
import { sagaTables } from '../../connections/user-tables/saga-log.ts'
import { scriptsOf } from '../../connections/migration-scripts.ts'

export const postgresSagaSql = scriptsOf(sagaTables).postgres

export const mysqlSagaSql = scriptsOf(sagaTables).mysql
