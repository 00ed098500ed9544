/**
 * Runs the reads of the app's queries, outside of any write transaction.
 *
 * Invariants:
 * - A read never writes.
 * - A read never returns data from a server that has become read-only, because that server may lack the latest writes.
 * - A query's settings reach no other query. See `scopes/query-scope.ts`.
 * - Only a snapshot holds a connection between its reads. See `query-snapshot.ts`.
 */
import { sqlState } from '../../connections/postgres/errors.ts'
import { noResult, type PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { deadlineGraceMs, type PostgresConnection } from '../../connections/postgres/connection.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ReadDatabase, Row } from '../contract.ts'
import type { ReadScope, SnapshotSource } from '../snapshot-contract.ts'
import { readerOf } from '../sql/database-method-calls.ts'
import type { MethodCall } from '../sql/method-call.ts'
import type { TableMetadataCache } from './catalog/table-metadata-cache.ts'
import type { Connections } from './connections.ts'
import { transactionSettings } from './session-settings.ts'
import { columnsOfCall, type DatabaseMethods } from './methods/database-methods.ts'
import type { Statement } from './methods/statement.ts'
import { PostgresQuerySnapshot } from './query-snapshot.ts'
import { discardLastIds } from './scopes/last-ids.ts'
import { catalogFor, nameResolutionOf, nameResolutionQuery } from './scopes/name-resolution.ts'
import { QueryScope, type QueryScopeContext, type ScopedResult } from './scopes/query-scope.ts'
import { SettingFunctions } from './scopes/setting-functions.ts'
import { uncachedPart } from './system-tables/statements.ts'

export interface ReaderContext {
  readonly name: string
  /** Read-only if Headrace created the pool. Connections from the user's pool can also write. */
  readonly connections: Connections
  readonly catalog: TableMetadataCache
  readonly methods: DatabaseMethods
  readonly statementTimeoutMs: number
}

export interface PostgresReader {
  readonly reader: ReadDatabase
  readonly snapshots: SnapshotSource
}

type CallResult = Row[] | number
type ScopedRead = Parameters<QueryScopeContext['readWith']>

const rollback: PipelineStatement = { ...uncachedPart('rollback'), isAuxiliary: true }

export function postgresReader({ name, connections, catalog, methods, statementTimeoutMs }: ReaderContext): PostgresReader {
  const deadlineMs = statementTimeoutMs + deadlineGraceMs
  const sharedSettings = [`set local statement_timeout = ${statementTimeoutMs}`, ...transactionSettings, discardLastIds.text]
  const isShared = (connection: PostgresConnection): boolean => !connections.pool.isOwn || connection.serverInfo.pooled
  const settingsFor = (connection: PostgresConnection): readonly string[] => (isShared(connection) ? sharedSettings : [])
  const beginOn = (connection: PostgresConnection): PipelineStatement[] => ['begin read only', ...settingsFor(connection)].map(uncachedPart)

  async function statementOf(call: MethodCall, cache: TableMetadataCache, connection: PostgresConnection): Promise<Statement> {
    if (call.method === 'sql') return methods.sql(call)
    return methods.statement(call, await cache.get(methods.names.table(call.table), columnsOfCall(call), connection, deadlineMs))
  }

  function throwReadError(error: unknown): never {
    if (sqlState((error as HeadraceError).cause) !== '25006') throw error
    throw new HeadraceError('statement-refused', `A query may only read, but this statement writes to '${name}'. Run it in a command.`, {
      cause: error,
    })
  }

  /**
   * The read is rolled back, because even a view or a policy may change a setting. Returns null if the server has
   * become read-only. The caller must then retry on another connection.
   */
  async function send(connection: PostgresConnection, call: MethodCall): Promise<CallResult | null> {
    const { text, values, rows, inOriginalZone, read } = await statementOf(call, catalog, connection)
    const statement = { text, values, cacheable: false, rows, inOriginalZone }
    const results = await connection.read([...beginOn(connection), statement, rollback], 'read', deadlineMs)
    return results === null ? null : read(results.at(-2) ?? noResult)
  }

  async function onConnection<T>(attempt: (connection: PostgresConnection) => Promise<T | null>): Promise<T> {
    const connection = await connections.acquire()
    try {
      const result = await attempt(connection)
      if (result !== null) return result
    } catch (error) {
      await connection.rollBack(deadlineMs)
      throwReadError(error)
    } finally {
      connection.release()
    }
    return onConnection(attempt)
  }

  const read = (call: MethodCall): Promise<CallResult> => onConnection((connection) => send(connection, call))

  /** Like `send`, after the statements of `settings`. */
  async function sendWith(connection: PostgresConnection, ...[settings, call, probe]: ScopedRead): Promise<ScopedResult | null> {
    const preamble = [...beginOn(connection), ...settings.statements]
    // The metadata of a table must be read under the settings, so they cannot be in the same message as the statement.
    const isRaw = call.method === 'sql'
    if (!isRaw && (await connection.read(preamble, 'read', deadlineMs)) === null) return null
    const { text, values, rows, inOriginalZone, read } = await statementOf(call, catalogFor(catalog, settings.resolution), connection)
    const statement = { text, values, cacheable: false, rows, inOriginalZone }
    const parts = [statement, nameResolutionQuery, ...(probe ? [probe] : []), rollback]
    const results = await (isRaw
      ? connection.read([...preamble, ...parts], 'read', deadlineMs)
      : connection.sendPipeline(parts, 'read', deadlineMs))
    if (results === null) return null
    const [result = noResult, resolution = noResult, probed = noResult] = results.slice(-parts.length)
    const isOutdated = probed.rows[0]?.['is_current'] === false
    return {
      result: read(result),
      isOutdated,
      settings: { statements: [...settings.statements, statement], resolution: nameResolutionOf(resolution) },
    }
  }

  const readWith = (...scoped: ScopedRead): Promise<ScopedResult> => onConnection((connection) => sendWith(connection, ...scoped))

  async function withRetry<T>(call: MethodCall, cache: TableMetadataCache, attempt: () => Promise<T>): Promise<T> {
    try {
      return await attempt()
    } catch (error) {
      if (call.method === 'sql' || !cache.invalidateOnError(error, call.table)) throw error
      // The cached table metadata may have been stale. Retry once with reloaded metadata.
      return attempt()
    }
  }

  const context: QueryScopeContext = {
    functions: new SettingFunctions(async (statement) => {
      const connection = await connections.acquire()
      try {
        return (await connection.sendPipeline([statement], 'read', deadlineMs))[0] ?? noResult
      } finally {
        connection.release()
      }
    }),
    read: (call) => withRetry(call, catalog, () => read(call)),
    readWith: (settings, call, probe) => withRetry(call, catalogFor(catalog, settings.resolution), () => readWith(settings, call, probe)),
  }

  function openScope(): ReadScope {
    const scope = new QueryScope(context)
    return (call) => scope.read(call)
  }

  const snapshotContext = { connections, catalog, deadlineMs, settingsFor, statementOf, throwReadError }
  const { isOwn, max } = connections.pool
  const snapshots: SnapshotSource = {
    // Commands need connections from the user's pool too.
    openMax: isOwn ? max : Math.max(1, Math.floor(max / 2)),
    open: async (timeoutMs) => new PostgresQuerySnapshot(snapshotContext, await connections.acquire(), timeoutMs),
    openScope,
    canBlockScopes: isOwn || max === 1,
  }

  return { reader: readerOf(context.read), snapshots }
}
