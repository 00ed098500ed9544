/**
 * `headrace/mysql`: uses MySQL or MariaDB as an app's database or as a participant in transactions. Also exports the
 * helpers that check fencing tokens.
 */
export { mysqlFence, type MysqlFenceConnection, mysqlFenced, type MysqlFencePool, mysqlFenceSql } from '../components/lock/mysql/fence.ts'
export { mysql, type MysqlOptions } from '../databases/mysql/database.ts'
export type { ParticipantHandle } from '../databases/participant-contract.ts'
