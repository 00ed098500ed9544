/** Opens the read-only connections on which queries read the databases of an app. */
import type { ReadDatabase } from '../databases/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import type { OpenReaders } from './contract.ts'
import { fileOf, isOnServer } from './file-locations.ts'
import { openFileReader } from './sqlite/reader.ts'

export const openReaders: OpenReaders = async ({ dataDir, databases }) => {
  const readers = new Map<string, { readonly database: ReadDatabase; markConnectionsSuspect?(): unknown; close(): void | Promise<void> }>()
  let knownTimeoutCount = 0
  const closeAll = async (): Promise<void> => {
    await Promise.all([...readers.values()].map(async (reader) => reader.close()))
  }
  try {
    for (const handle of databases) {
      if (!isOnServer(handle)) readers.set(handle.name, openFileReader(fileOf(handle, dataDir)))
      else {
        // It connects with the first query: a database that is away keeps nobody from reading the others.
        const participant = await handle.connect()
        readers.set(handle.name, {
          database: participant.reader,
          markConnectionsSuspect: () => participant.doubt?.(),
          close: () => participant.close(),
        })
      }
    }
  } catch (error) {
    await closeAll()
    throw error
  }
  return {
    database(name) {
      const reader = readers.get(name)
      if (reader === undefined) throw new HeadraceError('internal', `There is no database '${name}' in this app.`)
      return reader.database
    },
    observeTimeouts(timeoutCount) {
      if (timeoutCount !== knownTimeoutCount) for (const reader of readers.values()) reader.markConnectionsSuspect?.()
      knownTimeoutCount = timeoutCount
    },
    close: closeAll,
  }
}
