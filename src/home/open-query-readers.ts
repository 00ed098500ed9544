/** Opens the read-only connections that queries use to read an app's databases. */
import type { ReadDatabase } from '../databases/contract.ts'
import type { HasSnapshots, SnapshotSource } from '../databases/snapshot-contract.ts'
import { Semaphore } from '../std/async/semaphore.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import type { OpenReaders } from './contract.ts'
import { fileOf, isOnServer } from './file-locations.ts'
import { runOpener } from './query-snapshots.ts'
import { openFileReader } from './sqlite/committed-data-reader.ts'

interface Reader {
  readonly database: ReadDatabase
  openScope?(): ReadDatabase | undefined
  readonly snapshots: SnapshotSource | undefined
  markConnectionsSuspect?(): unknown
  close(): void | Promise<void>
}

export const openReaders: OpenReaders = async ({ dataDir, databases }) => {
  const readers = new Map<string, Reader>()
  let knownTimeoutCount = 0
  const closeAll = async (): Promise<void> => {
    await Promise.all([...readers.values()].map(async (reader) => reader.close()))
  }
  try {
    for (const handle of databases) {
      if (!isOnServer(handle)) readers.set(handle.name, openFileReader(fileOf(handle, dataDir)))
      else {
        // The connection is opened by the first query, so an unavailable database does not prevent reads from the other databases.
        const participant = await handle.connect()
        readers.set(handle.name, {
          database: participant.reader,
          openScope: () => participant.openReadScope?.(),
          snapshots: (participant as HasSnapshots).snapshots,
          markConnectionsSuspect: () => participant.doubt?.(),
          close: () => participant.close(),
        })
      }
    }
  } catch (error) {
    await closeAll()
    throw error
  }
  const sources = [...readers].flatMap(([name, { snapshots }]) => (snapshots === undefined ? [] : [[name, snapshots] as const]))
  const database = (name: string): ReadDatabase => {
    const reader = readers.get(name)
    if (reader === undefined) throw new HeadraceError('internal', `There is no database '${name}' in this app.`)
    return reader.database
  }
  return {
    database,
    openRun: runOpener(new Map(sources), (name) => readers.get(name)?.openScope?.() ?? database(name)),
    rankPermits: new Semaphore(Math.max(1, Math.min(...sources.map(([, { openMax }]) => openMax)) - 1)),
    observeTimeouts(timeoutCount) {
      if (timeoutCount !== knownTimeoutCount) for (const reader of readers.values()) reader.markConnectionsSuspect?.()
      knownTimeoutCount = timeoutCount
    },
    close: closeAll,
  }
}
