/** `headrace/etcd`: stores locks, and the commit decisions of global transactions, in etcd. */
export type { EtcdConnectionOptions } from '../connections/etcd/connection.ts'
export { type EtcdLocksOptions, etcdLocks } from '../components/lock/etcd/engine.ts'
export { type EtcdDecisions, type EtcdDecisionsOptions, etcdDecisions } from '../components/transaction/etcd/decisions.ts'
export type { Decision, DecisionLog } from '../databases/participant-contract.ts'
export type { LockEngine } from '../components/lock/contract.ts'
