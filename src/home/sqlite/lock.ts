/**
 * One process has a home open at a time: it holds a lock on a file beside home.
 * Whoever only looks at the files of an app that does not run shares that lock. A
 * start is refused beside a node, and waits for those who look.
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { openToWrite } from '../../connections/sqlite/file.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { lockFile } from '../../connections/sqlite/file-lock.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry } from '../../std/async/retry.ts'
import { inheritPermissions } from '../../std/os/private-files.ts'
import { openImmutable } from './file-marker.ts'

/** Longest wait for those who look, which read all logs of the app, in milliseconds. */
const readerWaitMsMax = 30_000
/** First and longest pause between two tries, in milliseconds. */
const retryBaseMs = 2
const retryMaxMs = 50

/** Returns the way to give the lock back. Throws 'data-in-use'. */
export function lockHome(path: string): () => void {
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

/** As `lockHome`, once those who look have ended. */
export function lockHomeAfterReaders(path: string, signal?: AbortSignal): Promise<() => void> {
  const shouldRetry = (error: unknown): boolean => HeadraceError.is(error) && error.details?.['isRead'] === true
  return retry(() => lockHome(path), { shouldRetry, signal, maxElapsedMs: readerWaitMsMax, baseMs: retryBaseMs, maxMs: retryMaxMs })
}

/** Keeps nodes from starting for a moment. Returns the way to give the lock back; null when a node has it. */
export function acquireSharedLock(path: string): (() => void) | null {
  const lock = `${path}.lock`
  let database: DatabaseSyncInstance | null = null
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
