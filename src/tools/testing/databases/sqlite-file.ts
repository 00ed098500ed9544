/** Replaces one of an app's databases with a SQLite file in the test's folder. The app creates the file when it starts. */
import { join } from 'node:path'
import { openDatabase } from '../../../connections/sqlite/file.ts'
import type { Database, DatabaseHandle } from '../../../databases/contract.ts'
import { type SqliteOptions, sqlite } from '../../../databases/sqlite/database.ts'
import { writeHandle } from '../../../databases/sqlite/database-handles.ts'
import { DatabaseMethods } from '../../../databases/sqlite/methods/database-methods.ts'
import { retryWhileLocked } from '../../../home/sqlite/app-file.ts'
import type { TestDatabase } from './contract.ts'
import { refuseOrmTransaction } from './orm-transactions.ts'

export function inSqliteFile({ name, options: { schema } }: DatabaseHandle, folder: string): TestDatabase {
  let opened: { readonly database: Database; close(): void } | undefined
  return {
    handle: sqlite(name, { schema } as SqliteOptions),
    open(lifetime) {
      if (opened !== undefined) return opened.database
      const file = openDatabase(name, join(folder, `${name}.sqlite`), { synchronous: 'normal', busyTimeoutMs: 0 })
      const methods = new DatabaseMethods(name, file)
      const database = writeHandle((call) =>
        retryWhileLocked(name, () => {
          lifetime.throwIfClosed()
          refuseOrmTransaction(call)
          // A single statement is atomic by itself, and some statements, such as VACUUM, are refused in a transaction.
          return call.method === 'sql' ? methods.run(call) : inTransaction(file, () => methods.run(call))
        }),
      )
      opened = { database, close: () => file.close() }
      return database
    },
    close: () => opened?.close(),
  }
}

function inTransaction<T>(file: ReturnType<typeof openDatabase>, work: () => T): T {
  file.exec('begin')
  try {
    const result = work()
    file.exec('commit')
    return result
  } finally {
    if (file.isTransaction) file.exec('rollback')
  }
}
