/**
 * The transactions of an owner hold a lock that names its epoch, so that a later
 * owner finds and ends them. The server would keep the session of a machine that
 * lost its power, and the rows that it has locked, until `idleTimeoutMs` is over.
 */
import { hash32 } from '../../std/hash.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'

const epochLockMax = 2 ** 31

/** The number under which the locks of an owner are found in its database. */
export const lockIdOf = (owner: string): number => hash32(owner) >>> 1

export const lockValues = (lock: number, epoch: number): string[] => [String(lock), String(epoch % epochLockMax)]

export const holdEpochLock = (lock: number, epoch: number): PipelineStatement => ({
  text: 'select pg_advisory_xact_lock_shared($1::int, $2::int)',
  values: lockValues(lock, epoch),
  cacheable: true,
  rows: true,
})

/** Those that are behind by less than half of the numbers: whoever stands still before this, and goes on later, ends no newer owner. */
export const terminateOlderSessions = (lock: number, epoch: number): PipelineStatement => ({
  text: `select pg_terminate_backend(pid) from pg_locks
where locktype = 'advisory' and classid = $1::bigint and objsubid = 2 and pid <> pg_backend_pid()
  and ($2::bigint - objid::bigint) & ${epochLockMax - 1} between 1 and ${epochLockMax / 2}
  and database = (select oid from pg_database where datname = current_database())`,
  values: lockValues(lock, epoch),
  cacheable: true,
  rows: true,
})
