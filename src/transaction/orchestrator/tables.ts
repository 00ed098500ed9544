/** The tables of a saga log in PostgreSQL and MySQL: for `schema` of the database, or a migration of your own. Safe to run again. */
import { mysqlScript } from '../../connections/mysql-steps.ts'
import { postgresScript } from '../../connections/postgres-steps.ts'
import { sagaTables } from '../tables-contract.ts'

export const postgresSagaSql = postgresScript(sagaTables.postgres)

export const mysqlSagaSql = mysqlScript(sagaTables.mysql)
