/**
 * Branches that MariaDB has forgotten, and still has.
 *
 * An XA COMMIT that arrives while the session that prepared the branch is on its
 * way out says that it is done: the server drops the name of the branch, and
 * leaves what it wrote prepared, with its locks, until a restart. XA ROLLBACK
 * does the same. Headrace waits until the session has gone; a person, or another
 * program, may not.
 *
 * The branch can be had back: a second one of the same name takes the place in the
 * server's list, and the next XA COMMIT or XA ROLLBACK ends whatever InnoDB has
 * under that name. The second branch must not have written anything, and must
 * count as one that did, or the server undoes it: hence a row that is there.
 */
import { errno, errnoOf } from '../../connections/mysql/errors.ts'
import type { Layout } from './system-tables/layout.ts'
import { markerInsert, markerRead, xidOf } from './system-tables/statements.ts'
import type { Connection } from '../../connections/mysql/connection.ts'

/** The gid of a marker that is there for this alone. */
const placeholderGid = 'headrace_known'
/** After this the server ends a session that is paused or cut off in the middle of it, in seconds. */
const idleTimeoutS = 2

/**
 * Puts a branch back on the server's list that has written its marker, has not
 * ended, and is not listed. False when the server knows its name: somebody has it
 * back already, or it is on its way. The connection is closed.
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
    // It may have ended before the name was ours.
    if ((await run(markerRead(layout, gid, participant))).length === 0)
      for (const text of [noopInsert, `xa end ${xid}`, `xa prepare ${xid}`]) await run(text)
    return true
  } catch (error) {
    if (errnoOf(error) === errno.xidTaken) return false
    throw error
  } finally {
    // The server keeps what is prepared on a connection that ends, and undoes what is not.
    connection.destroy()
  }
}
