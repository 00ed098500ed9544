/**
 * A file that one process holds at a time, through SQLite: the kernel drops the
 * lock the moment the process is gone, however it went, so the next one takes
 * over at once, and no lease has to run out.
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { inheritPermissions } from '../../std/os/private-files.ts'
import { openToWrite } from './file.ts'
import { sqliteError } from './errors.ts'

/** Whoever may write the file `guarded` may take the lock. Returns the way to give the lock back. Throws 'sql-busy' while another process has it. */
export function lockFile(path: string, guarded?: string): () => void {
  let database: DatabaseSyncInstance | null = null
  try {
    database = openToWrite(path)
    inheritPermissions(path, guarded)
    database.exec('pragma busy_timeout = 0; pragma journal_mode = memory; pragma synchronous = off')
    // Written for the one who is refused: it can be read, whatever is locked.
    database.exec(`pragma user_version = ${process.pid}`)
    database.exec('begin exclusive')
  } catch (error) {
    database?.close()
    throw sqliteError(path, error)
  }
  const held = database
  return () => held.close()
}
