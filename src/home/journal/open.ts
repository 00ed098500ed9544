/**
 * Opens the journal, the SQLite file in which Headrace 0.1.0 stored its state. Reading needs no lock. Writing requires
 * the same lock that 0.1.0 nodes acquire.
 */
import { join } from 'node:path'
import { retryWhileBusy } from '../../connections/sqlite/busy-retry.ts'
import { lockFile } from '../../connections/sqlite/file-lock.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Journal } from './journal.ts'

/** A killed node needs a moment to exit and release the lock. */
const lockWaitMsMax = 1_000

/** Opens the journal for reading. Returns null if there is none, or if home has already imported it. */
export function openPendingJournal(dataDir: string): Journal | null {
  const journal = Journal.openAt(dataDir)
  if (journal?.state !== 'taken') return journal
  journal.close()
  return null
}

/** Opens the journal for writing in any state, and holds its lock until `close`. Throws 'data-in-use' if the lock is held. */
export async function openLockedJournal(dataDir: string): Promise<{ readonly journal: Journal; close(): void } | null> {
  const release = await lock(dataDir)
  let journal: Journal | null = null
  const close = (): void => {
    journal?.close()
    release()
  }
  try {
    journal = Journal.openAt(dataDir)
    await journal?.file.open()
  } catch (error) {
    close()
    throw error
  }
  if (journal !== null) return { journal, close }
  close()
  return null
}

async function lock(dataDir: string): Promise<() => void> {
  const path = join(dataDir, 'owner.lock')
  try {
    return await retryWhileBusy(path, performance.now() + lockWaitMsMax, () => lockFile(path, join(dataDir, 'journal.sqlite')))
  } catch (error) {
    if (!HeadraceError.is(error) || error.code !== 'sql-busy') throw error
    throw new HeadraceError(
      'data-in-use',
      `The journal in ${dataDir} is in use, by a node of an earlier version or by a starting node that is taking it over. Stop that process first.`,
      { details: { dataDir } },
    )
  }
}
