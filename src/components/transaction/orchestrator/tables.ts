/**
 * The SQL that creates the tables of a saga log in PostgreSQL and MySQL. Use it in the database's `schema`, or in your
 * own migration. It is safe to run more than once.
 */
import { sagaTables } from '../../../connections/user-tables/saga-log.ts'
import { scriptsOf } from '../../../connections/migration-scripts.ts'

export const postgresSagaSql = scriptsOf(sagaTables).postgres

export const mysqlSagaSql = scriptsOf(sagaTables).mysql
