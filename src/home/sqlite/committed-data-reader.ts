/** Reads the committed data of a SQLite file from any process, while the owner may be writing to the file. */
import { openDatabase } from '../../connections/sqlite/file.ts'
import type { ReadDatabase } from '../../databases/contract.ts'
import { readHandle } from '../../databases/sqlite/database-handles.ts'
import { DatabaseMethods } from '../../databases/sqlite/methods/database-methods.ts'
import type { FileOptions } from './integrity-check.ts'
import { retryWhileLocked } from './file.ts'

const cacheKiB = 64 * 1024

export interface FileReader {
  readonly database: ReadDatabase
  close(): void
}

export function openFileReader({ name, path }: FileOptions): FileReader {
  const database = openDatabase(name, path, { synchronous: 'normal', readOnly: true, cacheKiB, busyTimeoutMs: 0 })
  const methods = new DatabaseMethods(name, database, { readOnly: true })
  return {
    // A read-only SQLite connection is never blocked by writers, except briefly while the WAL is being opened or closed.
    database: readHandle((method) => retryWhileLocked(name, () => methods.run(method))),
    close: () => database.close(),
  }
}
