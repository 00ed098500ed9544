/**
 * Distinguishes between the causes of SQLITE_FULL. If the database file cannot grow, all commands are affected. SQLite
 * reports the same code when AUTOINCREMENT has run out of values, or when a temporary file does not fit on disk. In
 * those two cases, only one statement fails.
 */
import type { DatabaseSync } from 'node:sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { diskUsage } from '../../std/os/machine.ts'

/** A disk with fewer free bytes than this counts as full. */
const freeBytesMin = 64 * 1024 ** 2
/** The lowest default of `max_page_count` in any version of SQLite. */
const defaultPagesMax = 2 ** 30 - 1

/**
 * Returns false if the check fails. SQLite does not shrink the WAL on rollback, so a disk that the WAL has filled is
 * still full when this check runs.
 */
export function canGrow(database: DatabaseSync): boolean {
  try {
    const path = database.location()
    const { max_page_count: pagesMax } = database.prepare('pragma max_page_count').get() as { readonly max_page_count: number }
    return pagesMax >= defaultPagesMax && (path === null || diskUsage(path).freeBytes >= freeBytesMin)
  } catch {
    return false
  }
}

/**
 * Converts an SQLITE_FULL that occurred although the database file can still grow. The new error fails only one
 * statement. It has no `cause`, because an error with a 'disk-full' cause would be treated as a full disk.
 */
export const asStatementFailure = ({ message, details = {} }: HeadraceError): HeadraceError =>
  new HeadraceError(
    'sql-failed',
    `${message}. The disk has free space, so either an AUTOINCREMENT column has reached its highest value (see sqlite_sequence), or the statement's temporary files did not fit.`,
    { details },
  )
