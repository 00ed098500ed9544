/**
 * An exclusive lock between processes, implemented with SQLite's file locking. The kernel releases the lock as soon as
 * its process exits, even after a crash. The next process can therefore take over immediately, without waiting for a
 * lease to expire.
 */
import type { DatabaseSync } from 'node:sqlite'
import { inheritPermissions } from '../../std/os/private-files.ts'
import { openToWrite } from './file.ts'
import { sqliteError } from './errors.ts'

/**
 * Acquires the lock, and returns a function that releases it. The lock file inherits the permissions of the file
 * `guarded`, so any user who may write that file can acquire the lock. Throws 'sql-busy' if another process holds the
 * lock.
 */
export function lockFile(path: string, guarded?: string): () => void {
  let database: DatabaseSync | null = null
  try {
    database = openToWrite(path)
    inheritPermissions(path, guarded)
    database.exec('pragma busy_timeout = 0; pragma journal_mode = memory; pragma synchronous = off')
    // A process that fails to get the lock reports the holder. It can read `user_version` even while the file is locked.
    database.exec(`pragma user_version = ${process.pid}`)
    database.exec('begin exclusive')
  } catch (error) {
    database?.close()
    throw sqliteError(path, error)
  }
  const held = database
  return () => held.close()
}
