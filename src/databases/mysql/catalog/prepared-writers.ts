/** Waits for the server's prepared transactions. Only XA RECOVER lists them, and it does not tell what they have written. */
import { pause } from '../../../std/async/backoff.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { ReadDatabase, Row } from '../../contract.ts'
import type { MethodCall } from '../../sql/method-call.ts'
import { isCatalogQuery, runQuery } from '../../sql/table-schema.ts'

export const listPreparedSql = 'xa recover'

/** The branch answers this call with `pollPrepared`, so that its later calls wait too. */
export const awaitAllPrepared = (database: ReadDatabase): Promise<unknown> => runQuery(database, listPreparedSql)

export const awaitsPrepared = (call: MethodCall): boolean =>
  call.method === 'sql' && isCatalogQuery(call.parts) && call.parts[0] === listPreparedSql

/** Resolves when the transactions in the first result of `list` have ended. */
export async function pollPrepared(list: () => Promise<Row[]>, timeoutMs: number, database: string): Promise<Row[]> {
  const deadline = performance.now() + timeoutMs
  const listNames = async (): Promise<string[]> => (await list()).map((row) => Object.values(row).join(' '))
  for (let awaited = await listNames(); awaited.length > 0;) {
    if (performance.now() > deadline)
      throw new HeadraceError('row-locked', `A prepared transaction on the server of MySQL '${database}' has not ended.`, {
        details: { database },
      })
    await pause(1)
    const left = await listNames()
    awaited = awaited.filter((name) => left.includes(name))
  }
  return []
}
