/**
 * Runs the reads of one query in a read-only transaction at REPEATABLE READ. BEGIN travels with the first reads. The
 * transaction is always rolled back, so the query's settings reach no other query, also behind a pooler.
 *
 * A failed statement aborts the transaction, but the query may catch the error and read on. So the transaction has a
 * savepoint, which moves behind each statement that may have changed a setting.
 */
import { deadlineGraceMs, type PostgresConnection } from '../../connections/postgres/connection.ts'
import { noResult, type PipelineStatement, type Result } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../contract.ts'
import type { Snapshot } from '../snapshot-contract.ts'
import type { MethodCall } from '../sql/method-call.ts'
import type { TableMetadataCache } from './catalog/table-metadata-cache.ts'
import type { Connections } from './connections.ts'
import type { Statement } from './methods/statement.ts'
import { catalogFor, type NameResolution, nameResolutionOf, nameResolutionQuery } from './scopes/name-resolution.ts'
import { mayChangeSettings } from './scopes/setting-statements.ts'
import { uncachedPart } from './system-tables/statements.ts'

export interface SnapshotContext {
  readonly connections: Connections
  readonly catalog: TableMetadataCache
  readonly deadlineMs: number
  /** Returns the statements that give a transaction the settings that the connection's session lacks. */
  settingsFor(connection: PostgresConnection): readonly string[]
  statementOf(call: MethodCall, cache: TableMetadataCache, connection: PostgresConnection): Promise<Statement>
  throwReadError(error: unknown): never
}

const auxiliary = (text: string): PipelineStatement => ({ ...uncachedPart(text), isAuxiliary: true })
const savepoint = auxiliary('savepoint headrace_read')
const afterSetting = [auxiliary('release savepoint headrace_read'), savepoint, nameResolutionQuery]

const isSetting = (call: MethodCall): boolean => call.method === 'sql' && mayChangeSettings(call.parts)

export class PostgresQuerySnapshot implements Snapshot {
  readonly settings: MethodCall[] = []
  readonly #context: SnapshotContext
  readonly #timeoutMs: number
  #connection: PostgresConnection
  /** True once a read has succeeded. Until then, the transaction and even the connection can be replaced. */
  #hasBegun = false
  #resolution: NameResolution | null = null
  /** After a round trip with several calls has failed, these calls are sent one by one, so that each gets its own error. */
  #singleCalls = 0

  constructor(context: SnapshotContext, connection: PostgresConnection, timeoutMs: number) {
    this.#context = context
    this.#connection = connection
    this.#timeoutMs = timeoutMs
  }

  async read(calls: readonly [MethodCall, ...MethodCall[]]): Promise<(Row[] | number)[]> {
    const [first] = calls
    // The calls after a setting need the table metadata that is valid under that setting.
    const wave = this.#singleCalls > 0 ? [first] : calls.slice(0, calls.findIndex(isSetting) + 1 || calls.length)
    if (wave.length > 1) {
      try {
        return await this.#sendOrUndo(wave)
      } catch (error) {
        if (this.#connection.lost !== null) throw error
        this.#singleCalls = wave.length
      }
    }
    this.#singleCalls = Math.max(0, this.#singleCalls - 1)
    return this.#sendOrUndo([first]).catch((error: unknown) => {
      if (first.method === 'sql' || !this.#catalog.invalidateOnError(error, first.table)) throw error
      // The cached table metadata may have been stale.
      return this.#sendOrUndo([first])
    })
  }

  async close(): Promise<void> {
    if (this.#hasBegun) await this.#connection.rollBack(this.#context.deadlineMs)
    this.#connection.release()
  }

  get #catalog(): TableMetadataCache {
    return catalogFor(this.#context.catalog, this.#resolution)
  }

  async #sendOrUndo(calls: readonly MethodCall[]): Promise<(Row[] | number)[]> {
    const { deadlineMs, throwReadError } = this.#context
    try {
      return await this.#send(calls)
    } catch (error) {
      const connection = this.#connection
      if (!this.#hasBegun) await connection.rollBack(deadlineMs)
      else await connection.script('rollback to savepoint headrace_read', 'call', deadlineMs).catch(() => connection.destroy())
      return throwReadError(error)
    }
  }

  async #send(calls: readonly MethodCall[]): Promise<(Row[] | number)[]> {
    const { connections, statementOf } = this.#context
    const statements: Statement[] = []
    for (const call of calls) statements.push(await statementOf(call, this.#catalog, this.#connection))
    const parts = statements.map(({ text, values, rows, inOriginalZone }) => ({ text, values, cacheable: false, rows, inOriginalZone }))
    const hasSetting = calls.some(isSetting)
    const results = await this.#sendInTransaction(hasSetting ? [...parts, ...afterSetting] : parts)
    if (results === null) {
      this.#connection.release()
      this.#connection = await connections.acquire()
      return this.#send(calls)
    }
    this.#hasBegun = true
    this.settings.push(...calls.filter(isSetting))
    if (hasSetting) this.#resolution = nameResolutionOf(results.at(-1) ?? noResult)
    return statements.map(({ read }, index) => read(results[index] ?? noResult))
  }

  /** Returns null if the server has become read-only before the first read. */
  async #sendInTransaction(parts: readonly PipelineStatement[]): Promise<Result[] | null> {
    const { deadlineMs, settingsFor } = this.#context
    const connection = this.#connection
    if (this.#hasBegun) return connection.sendPipeline(parts, 'read', deadlineMs)
    const begin = [
      'begin isolation level repeatable read read only',
      // The server ends the snapshot itself if this process freezes or is cut off.
      `set local idle_in_transaction_session_timeout = ${this.#timeoutMs + deadlineGraceMs}`,
      ...settingsFor(connection),
    ]
    return (await connection.read([savepoint, ...parts], 'read', deadlineMs, begin.map(auxiliary)))?.slice(1) ?? null
  }
}
