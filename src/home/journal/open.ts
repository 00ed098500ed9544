/** Opens a journal: to read beside anybody, or to write, under the lock that nodes of the first release take. */
import { join } from 'node:path'
import { retryWhileBusy } from '../../connections/sqlite/busy-retry.ts'
import { lockFile } from '../../connections/sqlite/file-lock.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { HomeOptions } from '../contract.ts'
import { Journal } from './journal.ts'

/** A node that was killed needs a moment to be gone: longest wait for its lock, in milliseconds. */
const lockWaitMsMax = 1_000

/** The journal of a data directory, to read, unless home has it. */
export function openPendingJournal(dataDir: string): Journal | null {
  const journal = Journal.openAt(dataDir)
  if (journal?.state !== 'taken') return journal
  journal.close()
  return null
}

/** The journal in whatever state, open to write and locked until it is closed. Throws 'data-in-use'. */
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

export function warn({ app }: HomeOptions, message: string): void {
  publish('headrace:notice', () => ({ app, level: 'warn', message }))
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
