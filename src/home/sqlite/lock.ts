/**
 * Ensures that only one process has a home open at a time. That process holds an exclusive lock on a file next to home.
 * A program that only reads the files of a stopped app, such as a backup, holds the lock in shared mode. A start is
 * refused if a node holds the lock, and waits if the lock is held in shared mode.
 */
import type { DatabaseSync } from 'node:sqlite'
import { openToWrite } from '../../connections/sqlite/file.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { lockFile } from '../../connections/sqlite/file-lock.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry } from '../../std/async/retry.ts'
import { inheritPermissions } from '../../std/os/private-files.ts'
import { openImmutable } from './last-batch-marker.ts'
import { precedeLockFile } from './vanished-tables.ts'

/** How long to wait for the programs that hold the lock in shared mode. They read all WAL files of the app. */
const readerWaitMsMax = 30_000
const retryBaseMs = 2
const retryMaxMs = 50

/** Acquires the exclusive lock on home, and returns a function that releases it. Throws 'data-in-use'. */
export function lockHome(path: string): () => void {
  precedeLockFile(path)
  try {
    return lockFile(`${path}.lock`, path)
  } catch (error) {
    if (!HeadraceError.is(error) || error.code !== 'sql-busy') throw error
    const release = acquireSharedLock(path)
    release?.()
    if (release !== null)
      throw new HeadraceError('data-in-use', `A backup is reading the file ${path}. Try again when the backup has finished.`, {
        details: { path, isRead: true },
      })
    throw new HeadraceError(
      'data-in-use',
      `The file ${path} is the home of a running node, process ${holderOf(`${path}.lock`)}. Stop that node, or start this one on other files.`,
      { details: { path } },
    )
  }
}

/** Like `lockHome`, but first waits for programs that hold the lock in shared mode, such as a backup. */
export function lockHomeAfterReaders(path: string, signal?: AbortSignal): Promise<() => void> {
  const shouldRetry = (error: unknown): boolean => HeadraceError.is(error) && error.details?.['isRead'] === true
  return retry(() => lockHome(path), { shouldRetry, signal, maxElapsedMs: readerWaitMsMax, baseMs: retryBaseMs, maxMs: retryMaxMs })
}

/** Prevents nodes from starting. Returns a function that releases the lock, or null if a node holds the lock. */
export function acquireSharedLock(path: string): (() => void) | null {
  precedeLockFile(path)
  const lock = `${path}.lock`
  let database: DatabaseSync | null = null
  try {
    database = openToWrite(lock)
    inheritPermissions(lock, path)
    database.exec('pragma busy_timeout = 0; begin; select count(*) from sqlite_schema')
  } catch (error) {
    database?.close()
    const known = sqliteError(lock, error)
    if (known.code === 'sql-busy') return null
    throw known
  }
  const held = database
  return () => held.close()
}

function holderOf(path: string): unknown {
  const database = openImmutable(path)
  try {
    return (database.prepare('pragma user_version').get() as { user_version: number }).user_version
  } finally {
    database.close()
  }
}
