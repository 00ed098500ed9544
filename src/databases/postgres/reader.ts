/**
 * The reads of queries, outside of any branch.
 *
 * What must hold: a read writes nothing, and is not answered over a connection whose
 * server has turned read-only, which may lack the last writes.
 */
import { sqlState } from '../../connections/postgres/errors.ts'
import { noResult } from '../../connections/postgres/pipeline.ts'
import { deadlineGraceMs, type PostgresConnection } from '../../connections/postgres/connection.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ReadDatabase, Row } from '../contract.ts'
import { readerOf, type MethodCall } from '../sql/method-calls.ts'
import type { TableMetadataCache } from './catalog/table-metadata.ts'
import type { Connections } from './connections.ts'
import { transactionSettings } from './session-settings.ts'
import type { DatabaseMethods } from './methods/methods.ts'

export interface ReaderContext {
  readonly name: string
  /** Of a pool of our own, they are set to only read; those of the user's pool also write. */
  readonly connections: Connections
  readonly catalog: TableMetadataCache
  readonly methods: DatabaseMethods
  readonly statementTimeoutMs: number
}

type CallResult = Row[] | number

export function postgresReader({ name, connections, catalog, methods, statementTimeoutMs }: ReaderContext): ReadDatabase {
  const deadlineMs = statementTimeoutMs + deadlineGraceMs
  const begin = `begin read only; set local statement_timeout = ${statementTimeoutMs}; ${transactionSettings.join('; ')}`

  /** Null as in `PostgresConnection.read`. */
  async function send(connection: PostgresConnection, call: MethodCall): Promise<CallResult | null> {
    const columns = 'column' in call ? [call.column] : []
    const { text, values, read } =
      call.method === 'sql'
        ? methods.sql(call)
        : methods.statement(call, await catalog.get(methods.names.table(call.table), columns, connection, deadlineMs))
    const results = await connection.read([{ text, values, cacheable: false, rows: true }], 'read', deadlineMs)
    return results === null ? null : read(results[0] ?? noResult)
  }

  async function tryToRead(call: MethodCall): Promise<CallResult | null> {
    const connection = await connections.acquire()
    try {
      if (connections.pool.isOwn && !connection.serverInfo.pooled) return await send(connection, call)
      // Sessions that others use, too, may write.
      await connection.script(begin, 'read', deadlineMs)
      try {
        return await send(connection, call)
      } finally {
        await connection.rollBack(deadlineMs)
      }
    } catch (error) {
      if (sqlState((error as HeadraceError).cause) === '25006')
        throw new HeadraceError('statement-refused', `A query may only read, but this statement writes to '${name}'.`, { cause: error })
      throw error
    } finally {
      connection.release()
    }
  }

  const read = async (call: MethodCall): Promise<CallResult> => (await tryToRead(call)) ?? read(call)

  return readerOf(async (call) => {
    try {
      return await read(call)
    } catch (error) {
      if (call.method === 'sql' || !catalog.invalidateOnError(error, call.table)) throw error
      // Once more, with a fresh look at the table.
      return read(call)
    }
  })
}
