/**
 * An exclusive lock between processes, implemented with SQLite's file locking. The kernel releases the lock as soon as
 * its process exits, even after a crash. The next process can therefore take over immediately, without waiting for a
 * lease to expire.
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { inheritPermissions } from '../../std/os/private-files.ts'
import { openToWrite } from './file.ts'
import { sqliteError } from './errors.ts'

/**
 * Acquires the lock, and returns a function that releases it. The lock file inherits the permissions of the file
 * `guarded`, so any user who may write that file can acquire the lock. Throws 'sql-busy' if another process holds the
 * lock. Calls `onOldLock` first if so far only version 0.4.0 or older has used the lock file.
 */
export function lockFile(path: string, guarded?: string, onOldLock?: () => void): () => void {
  let database: DatabaseSyncInstance | null = null
  try {
    database = openToWrite(path)
    inheritPermissions(path, guarded)
    database.exec('pragma busy_timeout = 0; pragma journal_mode = memory; pragma synchronous = off')
    // Older versions set only `user_version`.
    const header = database.prepare('select * from pragma_application_id, pragma_user_version').get()
    if (header?.['application_id'] === 0) {
      if (header['user_version'] !== 0) onOldLock?.()
      database.exec('pragma application_id = 1')
    }
    // Record the process id, so that a process that fails to get the lock can report the holder. `user_version` can be read even
    // while the file is locked.
    database.exec(`pragma user_version = ${process.pid}`)
    database.exec('begin exclusive')
  } catch (error) {
    database?.close()
    throw sqliteError(path, error)
  }
  const held = database
  return () => held.close()
}
