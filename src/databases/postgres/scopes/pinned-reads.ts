/**
 * Runs the reads of one query on one connection, in a read-only transaction, so that they see each other's settings.
 * The final rollback undoes every setting, whether or not it is local. Each read has a savepoint, so a failed read
 * does not fail the later reads.
 */
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'
import { noResult, type PipelineStatement, type Result } from '../../../connections/postgres/pipeline.ts'
import type { Row } from '../../contract.ts'
import type { MethodCall } from '../../sql/database-method-calls.ts'
import type { TableMetadataCache } from '../catalog/table-metadata.ts'
import type { Connections } from '../connections.ts'
import type { Statement } from '../methods/statement.ts'
import { uncachedPart } from '../system-tables/statements.ts'
import { catalogFor, type NameResolution, nameResolutionOf, nameResolutionQuery } from './name-resolution.ts'

export interface PinnedContext {
  readonly connections: Connections
  readonly catalog: TableMetadataCache
  readonly deadlineMs: number
  /** Returns the statements that begin the read-only transaction. */
  readonly beginOn: (connection: PostgresConnection) => readonly string[]
  readonly statementOf: (call: MethodCall, catalog: TableMetadataCache, connection: PostgresConnection) => Promise<Statement>
}

export class PinnedReads {
  readonly #context: PinnedContext
  #connection: PostgresConnection | null = null
  #resolution: NameResolution | null = null
  #lastCall: Promise<unknown> = Promise.resolve()

  constructor(context: PinnedContext) {
    this.#context = context
  }

  /** Runs the reads one at a time, in the order of the calls. */
  read(call: MethodCall): Promise<Row[] | number> {
    const result = this.#lastCall.then(() => this.#readWithRetry(call))
    this.#lastCall = result.catch(() => undefined)
    return result
  }

  /** Waits for the reads so far, and gives the connection back. Never rejects. */
  async close(): Promise<void> {
    await this.#lastCall
    await this.#release()
  }

  async #release(): Promise<void> {
    const connection = this.#connection
    this.#connection = null
    await connection?.rollBack(this.#context.deadlineMs)
    connection?.release()
  }

  async #readWithRetry(call: MethodCall): Promise<Row[] | number> {
    const catalog = catalogFor(this.#context.catalog, this.#resolution)
    try {
      return await this.#read(call, catalog)
    } catch (error) {
      if (call.method === 'sql' || !catalog.invalidateOnError(error, call.table)) throw error
      return this.#read(call, catalog)
    }
  }

  async #read(call: MethodCall, catalog: TableMetadataCache): Promise<Row[] | number> {
    const { connections, statementOf } = this.#context
    const isFirst = this.#connection === null
    const connection = this.#connection ?? (await connections.acquire())
    this.#connection = connection
    try {
      const { text, values, rows, inOriginalZone, read } = await statementOf(call, catalog, connection)
      const parts = [{ text, values, cacheable: false, rows, inOriginalZone }, nameResolutionQuery]
      const results = await (isFirst ? this.#sendFirst(connection, parts) : this.#sendLater(connection, parts))
      if (results !== null) {
        this.#resolution = nameResolutionOf(results.at(-1) ?? noResult)
        return read(results.at(-2) ?? noResult)
      }
    } catch (error) {
      if (isFirst) await this.#release()
      throw error
    }
    // The server has become read-only, and may lack the latest writes.
    await this.#release()
    return this.#read(call, catalog)
  }

  #sendFirst(connection: PostgresConnection, parts: readonly PipelineStatement[]): Promise<Result[] | null> {
    const { beginOn, deadlineMs } = this.#context
    return connection.read([...beginOn(connection).map(uncachedPart), ...parts], 'read', deadlineMs)
  }

  async #sendLater(connection: PostgresConnection, parts: readonly PipelineStatement[]): Promise<Result[]> {
    const { deadlineMs } = this.#context
    try {
      return await connection.sendPipeline([uncachedPart('savepoint headrace'), ...parts], 'read', deadlineMs)
    } catch (error) {
      // If the rollback fails, the transaction refuses all later reads. They never run without the query's settings.
      await connection.script('rollback to savepoint headrace', 'read', deadlineMs).catch(() => undefined)
      throw error
    }
  }
}
