/**
 * Each transaction of an owner holds an advisory lock whose key contains the owner's epoch. A newer owner uses these
 * locks to find and terminate the sessions of earlier owners. Otherwise, after an owner's machine loses power, the
 * server would keep its sessions and row locks until `idleTimeoutMs` expires.
 */
import { hash32 } from '../../std/hash.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'

const epochLockMax = 2 ** 31

/** Returns the first half of the key of an owner's advisory locks. The epoch is the second. */
export const lockIdOf = (owner: string): number => hash32(owner) >>> 1

export const lockValues = (lock: number, epoch: number): string[] => [String(lock), String(epoch % epochLockMax)]

export const holdEpochLock = (lock: number, epoch: number): PipelineStatement => ({
  text: 'select pg_advisory_xact_lock_shared($1::int, $2::int)',
  values: lockValues(lock, epoch),
  cacheable: true,
  rows: false,
})

/**
 * Epochs in lock keys wrap around, so an epoch counts as older only if it is behind by at most half of the number
 * range. An owner that is paused before this statement and resumes later therefore cannot terminate a newer owner.
 */
export const terminateOlderSessions = (lock: number, epoch: number): PipelineStatement => ({
  text: `select pg_terminate_backend(pid) from pg_locks
where locktype = 'advisory' and classid = $1::bigint and objsubid = 2 and pid <> pg_backend_pid()
  and ($2::bigint - objid::bigint) & ${epochLockMax - 1} between 1 and ${epochLockMax / 2}
  and database = (select oid from pg_database where datname = current_database())`,
  values: lockValues(lock, epoch),
  cacheable: true,
  rows: true,
})
