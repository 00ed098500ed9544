/** Opens a SQLite queue file, and creates or upgrades its tables in one transaction. */
import type { DatabaseSync } from 'node:sqlite'
import type { SetUp } from '../../../connections/sqlite/file.ts'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import { SqliteWriter } from '../../../connections/sqlite/writer.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'
import { sqliteVersion, stepsSetUp } from '../../../connections/sqlite/migration-steps.ts'
import { lastVersion } from '../../../connections/migration-steps.ts'
import { queueTables } from './tables.ts'

/** `timeoutMs` is how long an upgrade waits for another process that has locked the file. */
export function openQueueFile(file: string, lifetime: Lifetime, cacheKiB: number, timeoutMs: number): SqliteWriter {
  const steps = stepsSetUp(queueTables, file)
  let upgrades = false
  const setUp: SetUp = {
    ...steps,
    isDue(database) {
      upgrades = isOutdated(database)
      if (upgrades) database.exec(`pragma busy_timeout = ${timeoutMs}`)
      return steps.isDue(database)
    },
  }
  try {
    return new SqliteWriter(file, file, { synchronous: 'full', cacheKiB, setUp, lifetime })
  } catch (error) {
    const failure = sqliteError(file, error)
    if (!upgrades || failure.code !== 'sql-busy') throw failure
    throw new HeadraceError(
      'sql-busy',
      `The upgrade of the queue in ${file} waited up to ${timeoutMs} ms for another program that has locked the file. Try again, or raise timeoutMs.`,
      { details: { database: file }, cause: error },
    )
  }
}

/** A new file has no tables, and does not count as outdated. */
const isOutdated = (database: DatabaseSync): boolean =>
  database.prepare("select 1 from sqlite_master where name = 'topic'").get() !== undefined &&
  sqliteVersion(database, queueTables) < lastVersion(queueTables)
