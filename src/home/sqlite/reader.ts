/** Reads committed data of a SQLite file, beside its owner, in any process. */
import { openDatabase } from '../../connections/sqlite/file.ts'
import type { ReadDatabase } from '../../databases/contract.ts'
import { readHandle } from '../../databases/sqlite/handle.ts'
import { DatabaseMethods } from '../../databases/sqlite/methods/methods.ts'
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
    // A reader waits for nobody, but for the moment in which a log is opened or ended.
    database: readHandle((method) => retryWhileLocked(name, () => methods.run(method))),
    close: () => database.close(),
  }
}
