/**
 * Runs the reads of the app's queries, outside of any write transaction.
 *
 * Invariants:
 * - A read never writes.
 * - A read never returns data from a server that has become read-only, because that server may lack the latest writes.
 */
import { sqlState } from '../../connections/postgres/errors.ts'
import { noResult } from '../../connections/postgres/pipeline.ts'
import { deadlineGraceMs, type PostgresConnection } from '../../connections/postgres/connection.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ReadDatabase, Row } from '../contract.ts'
import { readerOf, type MethodCall } from '../sql/database-method-calls.ts'
import type { TableMetadataCache } from './catalog/table-metadata.ts'
import type { Connections } from './connections.ts'
import { transactionSettings } from './session-settings.ts'
import type { DatabaseMethods } from './methods/database-methods.ts'

export interface ReaderContext {
  readonly name: string
  /** The connections to read from. They are read-only if Headrace created the pool. Connections from the user's pool can also write. */
  readonly connections: Connections
  readonly catalog: TableMetadataCache
  readonly methods: DatabaseMethods
  readonly statementTimeoutMs: number
}

type CallResult = Row[] | number

export function postgresReader({ name, connections, catalog, methods, statementTimeoutMs }: ReaderContext): ReadDatabase {
  const deadlineMs = statementTimeoutMs + deadlineGraceMs
  const begin = `begin read only; set local statement_timeout = ${statementTimeoutMs}; ${transactionSettings.join('; ')}`

  /** Runs one read. Returns null if the server has become read-only, in which case the caller must retry on another connection. */
  async function send(connection: PostgresConnection, call: MethodCall): Promise<CallResult | null> {
    const columns = 'column' in call ? [call.column] : []
    const { text, values, rows, read } =
      call.method === 'sql'
        ? methods.sql(call)
        : methods.statement(call, await catalog.get(methods.names.table(call.table), columns, connection, deadlineMs))
    const results = await connection.read([{ text, values, cacheable: false, rows }], 'read', deadlineMs)
    return results === null ? null : read(results[0] ?? noResult)
  }

  async function tryToRead(call: MethodCall): Promise<CallResult | null> {
    const connection = await connections.acquire()
    try {
      if (connections.pool.isOwn && !connection.serverInfo.pooled) return await send(connection, call)
      // A session that is shared with other clients is not set to read-only, so run the query in a read-only transaction.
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
      // The cached table metadata may have been stale. Retry once with reloaded metadata.
      return read(call)
    }
  })
}
