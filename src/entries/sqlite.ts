/**
 * `headrace/sqlite`: uses SQLite files as the databases of an app or of a transaction coordinator. Also provides locks
 * and message queues for the processes of one machine, and the helpers that check fencing tokens.
 */
export { type SqliteOptions, sqlite } from '../databases/sqlite/database.ts'
export { sqliteFence, sqliteFenced, type SqliteFenceDatabase, sqliteFenceSql } from '../components/lock/sqlite/fence.ts'
export { type SqliteLocksOptions, sqliteLocks } from '../components/lock/sqlite/engine.ts'
export { type SqliteSagaLogOptions, sqliteSagaLog, sqliteSagaSql } from '../components/transaction/orchestrator/logs/sqlite.ts'
export { type SqliteQueueOptions, sqliteQueue } from '../components/queue/sqlite/engine.ts'
export { type SqliteTransactions, type SqliteTransactionsOptions, sqliteTransactions } from '../databases/sqlite/transactions.ts'
export type { ParticipantHandle } from '../databases/participant-contract.ts'
export type { LockEngine } from '../components/lock/contract.ts'
export type { QueueEngine } from '../components/queue/contract.ts'
export type { SagaLog } from '../components/transaction/orchestrator/log-contract.ts'
