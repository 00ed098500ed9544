/**
 * The driver's `run` reports the connection's last rowid as a number. If that rowid is beyond 2^53, as a snowflake id is,
 * `run` throws after the statement has taken effect. So does every later `run`, even that of a commit.
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { fieldOf } from '../../std/errors/thrown-values.ts'

/** Makes `run` of the connection's statements return such a rowid as a bigint. */
export function allowLargeRowids(database: DatabaseSyncInstance): DatabaseSyncInstance {
  const prepare = database.prepare.bind(database)
  let resultQuery: ReturnType<typeof prepare> | undefined
  const safePrepare: typeof prepare = (...args) => {
    const statement = prepare(...args)
    const run = statement.run.bind(statement)
    const safeRun: typeof run = (...parameters) => {
      try {
        return run(...parameters)
      } catch (error) {
        if (fieldOf(error, 'code') !== 'ERR_OUT_OF_RANGE') throw error
        resultQuery ??= prepare('select changes() as changes, cast(last_insert_rowid() as text) as rowid')
        const { changes, rowid } = resultQuery.get() as { changes: number; rowid: string }
        return { changes, lastInsertRowid: BigInt(rowid) }
      }
    }
    return Object.defineProperty(statement, 'run', { value: safeRun, configurable: true, writable: true })
  }
  return Object.defineProperty(database, 'prepare', { value: safePrepare, configurable: true, writable: true })
}
