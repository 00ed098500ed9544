/**
 * Tells the causes of SQLITE_FULL apart. A file that cannot grow is an outage for all commands. SQLite reports the
 * same code when AUTOINCREMENT has no number left, or a temporary file does not fit, and then only one statement fails.
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { diskUsage } from '../../std/os/machine.ts'

/** A disk with less free space counts as full. */
const freeBytesMin = 64 * 1024 ** 2
/** The lowest default of `max_page_count` in any version of SQLite. */
const defaultPagesMax = 2 ** 30 - 1

/** Whether the file has room to grow; false if that cannot be found out. SQLite does not shrink the log at a rollback, so a disk that the log has filled is still full. */
export function canGrow(database: DatabaseSyncInstance): boolean {
  try {
    const path = database.location()
    const { max_page_count: pagesMax } = database.prepare('pragma max_page_count').get() as { readonly max_page_count: number }
    return pagesMax >= defaultPagesMax && (path === null || diskUsage(path).freeBytes >= freeBytesMin)
  } catch {
    return false
  }
}

/** Turns SQLITE_FULL into the failure of one statement. The result has no `cause`, because a 'disk-full' cause would count as a full disk. */
export const asStatementFailure = ({ message, details = {} }: HeadraceError): HeadraceError =>
  new HeadraceError(
    'sql-failed',
    `${message}. The disk has free space, so either an AUTOINCREMENT column has reached its highest value (see sqlite_sequence), or the statement's temporary files did not fit.`,
    { details },
  )
