/** `headrace/memory`: a lock engine, a database and a saga log that store their data in the memory of one process. */
export { type MemoryLocksOptions, memoryLocks } from '../components/lock/memory/engine.ts'
export { MemoryLockStore, type MemoryLockStoreOptions } from '../components/lock/memory/store.ts'
export { memory, type MemoryHandle, MemoryParticipant } from '../databases/memory/participant.ts'
export type { MemorySql, MemoryTables } from '../databases/memory/database.ts'
export type { MemoryCall, MemoryFault, MemoryOptions } from '../databases/memory/options.ts'
export { MemoryStore, type MemoryTable } from '../databases/memory/store.ts'
export {
  type MemorySagaLog,
  type MemorySagaLogOptions,
  MemorySagaStore,
  memorySagaLog,
  type SagaLogCall,
  type SagaLogFault,
} from '../components/transaction/orchestrator/logs/memory.ts'
export type { LockEngine } from '../components/lock/contract.ts'
