/** `headrace/mysql`: MySQL and MariaDB as a database of an app and a participant of transactions; fencing. */
export { mysqlFence, type MysqlFenceConnection, mysqlFenced, type MysqlFencePool, mysqlFenceSql } from '../lock/mysql/fence.ts'
export { mysql, type MysqlOptions } from '../databases/mysql/database.ts'
export type { ParticipantHandle } from '../databases/participant-contract.ts'
