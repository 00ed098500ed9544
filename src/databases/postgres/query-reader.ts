/**
 * Runs the reads of the app's queries, outside of any write transaction.
 *
 * Invariants:
 * - A read never writes.
 * - A read never returns data from a server that has become read-only, because that server may lack the latest writes.
 * - A query's settings reach no other query. From its first statement that may change a setting, a query keeps one
 *   connection (`scopes/pinned-reads.ts`). Until then, each read takes any connection.
 */
import { sqlState } from '../../connections/postgres/errors.ts'
import { noResult } from '../../connections/postgres/pipeline.ts'
import { deadlineGraceMs, type PostgresConnection } from '../../connections/postgres/connection.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ReadDatabase, Row } from '../contract.ts'
import type { ReadScope } from '../participant-contract.ts'
import { readerOf, type MethodCall } from '../sql/database-method-calls.ts'
import type { TableMetadataCache } from './catalog/table-metadata.ts'
import type { Connections } from './connections.ts'
import { transactionSettings } from './session-settings.ts'
import type { DatabaseMethods } from './methods/database-methods.ts'
import type { Statement } from './methods/statement.ts'
import { PinnedReads } from './scopes/pinned-reads.ts'
import { mayChangeSettings } from './scopes/setting-statements.ts'

export interface ReaderContext {
  readonly name: string
  /** The connections to read from. They are read-only if Headrace created the pool. Connections from the user's pool can also write. */
  readonly connections: Connections
  readonly catalog: TableMetadataCache
  readonly methods: DatabaseMethods
  readonly statementTimeoutMs: number
}

export interface PostgresReader {
  readonly reader: ReadDatabase
  openScope(): ReadScope
}

type CallResult = Row[] | number

export function postgresReader({ name, connections, catalog, methods, statementTimeoutMs }: ReaderContext): PostgresReader {
  const deadlineMs = statementTimeoutMs + deadlineGraceMs
  const sharedBegin = ['begin read only', `set local statement_timeout = ${statementTimeoutMs}`, ...transactionSettings]
  const begin = sharedBegin.join('; ')
  const isShared = (connection: PostgresConnection): boolean => !connections.pool.isOwn || connection.serverInfo.pooled
  const beginOn = (connection: PostgresConnection): readonly string[] => (isShared(connection) ? sharedBegin : ['begin read only'])

  async function statementOf(call: MethodCall, cache: TableMetadataCache, connection: PostgresConnection): Promise<Statement> {
    if (call.method === 'sql') return methods.sql(call)
    const columns = 'column' in call ? [call.column] : []
    return methods.statement(call, await cache.get(methods.names.table(call.table), columns, connection, deadlineMs))
  }

  function throwReadError(error: unknown): never {
    if (sqlState((error as HeadraceError).cause) !== '25006') throw error
    throw new HeadraceError('statement-refused', `A query may only read, but this statement writes to '${name}'.`, { cause: error })
  }

  /** Runs one read. Returns null if the server has become read-only, in which case the caller must retry on another connection. */
  async function send(connection: PostgresConnection, call: MethodCall): Promise<CallResult | null> {
    const { text, values, rows, inOriginalZone, read } = await statementOf(call, catalog, connection)
    const results = await connection.read([{ text, values, cacheable: false, rows, inOriginalZone }], 'read', deadlineMs)
    return results === null ? null : read(results[0] ?? noResult)
  }

  async function tryToRead(call: MethodCall): Promise<CallResult | null> {
    const connection = await connections.acquire()
    try {
      if (!isShared(connection)) return await send(connection, call)
      // A session that is shared with other clients is not set to read-only, so run the query in a read-only transaction.
      await connection.script(begin, 'read', deadlineMs)
      try {
        return await send(connection, call)
      } finally {
        await connection.rollBack(deadlineMs)
      }
    } catch (error) {
      return throwReadError(error)
    } finally {
      connection.release()
    }
  }

  const read = async (call: MethodCall): Promise<CallResult> => (await tryToRead(call)) ?? read(call)

  async function readWithRetry(call: MethodCall): Promise<CallResult> {
    try {
      return await read(call)
    } catch (error) {
      if (call.method === 'sql' || !catalog.invalidateOnError(error, call.table)) throw error
      // The cached table metadata may have been stale. Retry once with reloaded metadata.
      return read(call)
    }
  }

  function openScope(): ReadScope {
    let pinned: PinnedReads | null = null
    let isOpen = true
    const database = readerOf(async (call) => {
      if (pinned === null && (call.method !== 'sql' || !mayChangeSettings(call.parts))) return readWithRetry(call)
      if (!isOpen) throw new HeadraceError('transaction-closed', `The query has ended. Await every call on '${name}' before load returns.`)
      pinned ??= new PinnedReads({ connections, catalog, deadlineMs, beginOn, statementOf })
      return pinned.read(call).catch(throwReadError)
    })
    return {
      database,
      async close() {
        isOpen = false
        await pinned?.close()
      },
    }
  }

  return { reader: readerOf(readWithRetry), openScope }
}
