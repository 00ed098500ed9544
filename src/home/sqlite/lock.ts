/** One process has a home open at a time: it holds a lock on a file beside home. */
import { lockFile } from '../../connections/sqlite-lock.ts'
import { HeadraceError } from '../../std/errors.ts'
import { openAsItIs } from './mark.ts'

/** Returns the way to give the lock back. Throws 'data-in-use'. */
export function lockHome(path: string): () => void {
  try {
    return lockFile(`${path}.lock`, path)
  } catch (error) {
    if (!HeadraceError.is(error) || error.code !== 'sql-busy') throw error
    throw new HeadraceError(
      'data-in-use',
      `The file ${path} is home of a node that runs, process ${holderOf(`${path}.lock`)}. Stop that node, or start this one on other files.`,
      { details: { path } },
    )
  }
}

function holderOf(path: string): unknown {
  const database = openAsItIs(path)
  try {
    return (database.prepare('pragma user_version').get() as { user_version: number }).user_version
  } finally {
    database.close()
  }
}
