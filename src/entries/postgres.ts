/**
 * `headrace/postgres`: uses PostgreSQL as an app's database, as a participant in global transactions, and as an engine
 * for locks and message queues. Also exports the helpers that check fencing tokens.
 */
export { postgres } from '../databases/postgres/database.ts'
export { postgresFence, postgresFenced, type PostgresFenceClient, postgresFenceSql } from '../components/lock/postgres/fence.ts'
export { type PostgresLocksOptions, type PostgresPool, type PostgresQuery, postgresLocks } from '../components/lock/postgres/engine.ts'
export { postgresLocksSql } from '../components/lock/postgres/sql.ts'
export type { PoolerMode, PoolerOptions } from '../connections/postgres/pooler.ts'
export type { PostgresOptions } from '../databases/postgres/options.ts'
export { type PostgresQueueOptions, postgresQueue } from '../components/queue/postgres/engine.ts'
export { postgresQueueSql } from '../components/queue/postgres/sql.ts'
export type { ParticipantHandle } from '../databases/participant-contract.ts'
export type { LockEngine } from '../components/lock/contract.ts'
export type { QueueEngine } from '../components/queue/contract.ts'
