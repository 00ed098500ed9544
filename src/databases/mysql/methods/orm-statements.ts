/** Runs the statement of an ORM, and gives the ORM the result that it would get on a `mysql2` connection with default options. */
import type { ResultSetHeader } from 'mysql2/promise'
import type { Connection, RunOptions } from '../../../connections/mysql/connection.ts'
import type { CoreConnection } from '../../../connections/mysql/driver.ts'
import { matchedRows, type Result } from '../../../connections/mysql/results.ts'
import type { OrmOptions } from '../../orm-contract.ts'
import { recoverInSavepoint } from '../../sql/orm-statements.ts'
import type { Statement } from './raw-sql.ts'

export async function runForOrm(
  connection: Connection,
  statement: Statement,
  orm: OrmOptions<'mysql'>,
  options: RunOptions,
): Promise<void> {
  const { readOptions = {} } = orm
  const send = (core: CoreConnection, sql: string): Promise<Result[]> =>
    new Promise((resolve, reject) => {
      // Headrace's connections have `jsonStrings` set, which is not the default that an ORM expects.
      core.query({ ...readOptions, jsonStrings: readOptions['jsonStrings'] === true, sql }, (error, result, fields) => {
        if (error) {
          orm.receiveError(error)
          return reject(error)
        }
        if (!connection.foundRows && !Array.isArray(result)) countFoundRows(result as ResultSetHeader, statement)
        orm.receive([result, fields])
        resolve([result as Result])
      })
    })
  try {
    // Send a pending XA START on its own, so that the ORM receives only the result of its statement.
    if ((connection.pendingBegin ?? connection.pendingFence) !== null) await connection.run('', options)
    await connection.run(statement.text, { ...options, send, inOriginalZone: true })
  } catch (error) {
    if (!recoverInSavepoint(orm, error)) throw error
  }
}

/**
 * By default, `mysql2` also counts a row that a statement matched but left unchanged (CLIENT_FOUND_ROWS). Headrace's
 * pool does not, so the count is derived from the server's summary, such as "Records: 3  Duplicates: 1  Warnings: 0".
 */
function countFoundRows(header: ResultSetHeader, { words }: Statement): void {
  if (/^[\s(]*(?:with\b[\s\S]*\)\s*)?update\b/i.test(words)) header.affectedRows = matchedRows(header)
  else if (/\bon\s+duplicate\s+key\s+update\b/i.test(words)) {
    // Each row counts once, and each changed duplicate counts once more. A statement with a single row has no summary.
    const [records, changed = 0] = header.info.match(/\d+/g)?.map(Number) ?? []
    header.affectedRows = records === undefined ? Math.max(header.affectedRows, 1) : records + changed
  }
}
