/** The tables of a saga log in PostgreSQL and MySQL: for `schema` of the database, or a migration of your own. Safe to run again. */
import { sagaTables } from '../tables-contract.ts'
import { scriptsOf } from '../../connections/step-scripts.ts'

export const postgresSagaSql = scriptsOf(sagaTables).postgres

export const mysqlSagaSql = scriptsOf(sagaTables).mysql
