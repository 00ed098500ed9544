/** Reads the committed data of a SQLite file from any process, while the owner may be writing to the file. */
import type { DatabaseSync } from 'node:sqlite'
import { openDatabase } from '../../connections/sqlite/file.ts'
import type { ReadDatabase } from '../../databases/contract.ts'
import type { Snapshot, SnapshotSource } from '../../databases/snapshot-contract.ts'
import { readerOf } from '../../databases/sql/database-method-calls.ts'
import { withPackedRows } from '../../databases/sqlite/database-handles.ts'
import { DatabaseMethods } from '../../databases/sqlite/methods/database-methods.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { FileOptions } from './integrity-check.ts'
import { retryWhileLocked } from './app-file.ts'

const cacheKiB = 64 * 1024
/** The maximum number of connections for snapshots. They are opened when they are needed, and then kept. */
const snapshotsMax = 16
const snapshotCacheKiB = 8 * 1024

export interface FileReader {
  readonly database: ReadDatabase
  readonly snapshots: SnapshotSource
  close(): void
}

interface ReadConnection {
  readonly database: DatabaseSync
  readonly methods: DatabaseMethods
}

export function openFileReader({ name, path }: FileOptions): FileReader {
  const opened = new Set<DatabaseSync>()
  const idle: ReadConnection[] = []

  function connect(cacheKiB: number): ReadConnection {
    const database = openDatabase(name, path, { synchronous: 'normal', readOnly: true, cacheKiB, busyTimeoutMs: 0 })
    opened.add(database)
    return { database, methods: new DatabaseMethods(name, database, { readOnly: true }) }
  }

  const shared = connect(cacheKiB)

  async function openSnapshot(): Promise<Snapshot> {
    const connection = await retryWhileLocked(name, () => {
      if (!shared.database.isOpen) throw new HeadraceError('engine-unavailable', `SQLite '${name}' is closed in this process.`)
      return idle.pop() ?? connect(snapshotCacheKiB)
    })
    const { database, methods } = connection
    const hasSnapshot = (): boolean => database.isOpen && database.isTransaction
    const read = withPackedRows((call) =>
      retryWhileLocked(name, () => {
        // SQLite rolls a transaction back by itself after some errors, such as a failed read of the disk.
        if (!hasSnapshot()) throw new HeadraceError('engine-unavailable', `The query's snapshot of SQLite '${name}' has ended.`)
        return methods.run(call)
      }),
    )
    database.exec('begin')
    return {
      read: async ([call]) => [await read(call)],
      async close() {
        if (hasSnapshot()) database.exec('rollback')
        idle.push(connection)
      },
    }
  }

  // A read-only SQLite connection is never blocked by writers, except briefly while the WAL is being opened or closed.
  const readShared = withPackedRows((call) => retryWhileLocked(name, () => shared.methods.run(call)))
  return {
    database: readerOf(readShared),
    snapshots: { openMax: snapshotsMax, open: openSnapshot, openScope: () => readShared, canBlockScopes: false },
    close() {
      for (const database of opened) database.close()
    },
  }
}
