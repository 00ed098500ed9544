/**
 * Recovers orphaned branches. An orphaned branch is still prepared in InnoDB, but is missing from MariaDB's list of
 * prepared XA transactions.
 *
 * This happens if XA COMMIT or XA ROLLBACK arrives while the session that prepared the branch is disconnecting. The
 * server reports success and drops the branch's name, but the branch's writes stay prepared, with their locks, until a
 * restart. Headrace waits until the session has disconnected, but an operator or another program may not wait.
 *
 * To recover the branch, a second branch with the same name is prepared, which puts the name back on the server's list.
 * The next XA COMMIT or XA ROLLBACK then finishes whatever InnoDB has under that name. The second branch must not write
 * anything, but must count as a writing transaction, or the server rolls it back. It therefore runs INSERT IGNORE for a
 * row that already exists.
 */
import { errno, errnoOf } from '../../connections/mysql/errors.ts'
import type { Layout } from './system-tables/table-name-layouts.ts'
import { markerInsert, markerRead, xidOf } from './system-tables/statements.ts'
import type { Connection } from '../../connections/mysql/connection.ts'

/** The gid of the existing marker row for the INSERT IGNORE. */
const placeholderGid = 'headrace_known'
/** The server terminates the session if the client is paused or disconnected during the recovery. */
const idleTimeoutS = 2

/**
 * Call this for a branch that has written its marker, has not ended, and is not listed. Returns false if the server
 * already knows the XA id, because another process has recovered the branch or it is still in progress. Always closes
 * the connection.
 */
export async function recoverOrphanedBranch(
  connection: Connection,
  layout: Layout,
  gid: string,
  participant: string,
  run: (text: string) => Promise<readonly unknown[]>,
): Promise<boolean> {
  const noopInsert = markerInsert(layout, placeholderGid, participant, 'aborted').replace('insert', 'insert ignore')
  const xid = xidOf(gid, participant)
  try {
    await run(noopInsert)
    await run(`set session wait_timeout = ${idleTimeoutS}`)
    await run(`xa start ${xid}`)
    // The original may have ended before this XA START. Its marker is then visible, and the second branch need not be prepared.
    if ((await run(markerRead(layout, gid, participant))).length === 0)
      for (const text of [noopInsert, `xa end ${xid}`, `xa prepare ${xid}`]) await run(text)
    return true
  } catch (error) {
    if (errnoOf(error) === errno.xidTaken) return false
    throw error
  } finally {
    // When a connection closes, the server keeps a prepared transaction and rolls back an unprepared one.
    connection.destroy()
  }
}
