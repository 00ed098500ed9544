/**
 * Sends several parameterized statements to PostgreSQL as one pipeline. Each statement is parsed if necessary, then
 * bound and executed, and a single Sync ends the pipeline. The server stops at the first statement that fails, and
 * sends all responses together. A transaction therefore needs a round trip only when its caller waits for a result.
 *
 * https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-EXT-QUERY
 *
 * The `pg` client accepts only one statement per query. However, its `Query` class receives the server's responses and
 * can handle several results, so a subclass of `Query` sends the pipeline.
 *
 * Encoding and decoding stay with `pg`. A codec of our own would save about 8% of the owner's time for a batch of one
 * command.
 */
import type { CustomTypesConfig, PoolClient } from 'pg'
import type { Row } from '../../std/sql-values.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { isConnectionLost, type QueryPhase, OutdatedParameters } from './errors.ts'
import type { PreparedStatements, StatementUse } from './prepared-statements.ts'
import { describedParametersMax } from './size-limits.ts'

export interface Result {
  readonly command: string
  readonly rowCount: number | null
  readonly rows: Row[]
  readonly fields?: readonly { readonly name: string; readonly dataTypeID: number }[]
}

export const noResult: Result = { rows: [], rowCount: 0, command: '' }

export interface PipelineStatement {
  readonly text: string
  readonly values: readonly (string | Buffer | null)[]
  /** True if the connection may cache this statement as a prepared statement. False if the SQL text contains literal values. */
  readonly cacheable: boolean
  /** True if the caller wants the rows that the statement may return. With 'text', each row is an array of unparsed values. */
  readonly rows: boolean | 'text'
  /**
   * A token for the locks that the transaction holds: it stays the same object until the transaction releases a lock.
   * When the token changes, the parameter types of the prepared statement are checked again. Set only for a statement
   * whose parameter types are inferred from columns. A pipeline contains at most one such statement.
   */
  readonly locks?: object | undefined
  /** True if the statement runs in the session's original time zone, and not in UTC. */
  readonly inOriginalZone?: boolean | undefined
  /** True for a statement that is only appended to a pipeline. Error messages quote the preceding statement instead. */
  readonly isAuxiliary?: true
  /** Determines how an error of this statement is interpreted. Set only if it differs from the phase of the pipeline. */
  readonly phase?: QueryPhase
}

/** Maps a server error to the statement of the pipeline that caused it. Errors from a lost connection are not recorded. */
export const failedStatements = new WeakMap<object, PipelineStatement>()

export function recordFailedStatement(error: unknown, part: PipelineStatement | undefined): void {
  if (part !== undefined && typeof error === 'object' && error !== null && !isConnectionLost(error)) failedStatements.set(error, part)
}

interface Wire {
  readonly stream: { cork(): void; uncork(): void; destroy(error: Error): void }
  parse(message: { readonly name: string; readonly text: string }): void
  bind(message: { readonly statement: string; readonly values: readonly (string | Buffer | null)[] }): void
  describe(message: { readonly type: 'P' | 'S'; readonly name: string }): void
  execute(message: undefined): void
  close(message: { readonly type: 'S'; readonly name: string }): void
  sync(): void
  on(event: 'parameterDescription', listener: (message: { readonly dataTypeIDs: readonly number[] }) => void): void
}

/** The parameter types in the response that each connection is reading. The `pg` client does not pass them to the query. */
const parameterTypes = new WeakMap<object, string | null>()

function requestParameterTypes(wire: Wire, name: string): void {
  if (!parameterTypes.has(wire)) {
    parameterTypes.set(wire, null)
    wire.on('parameterDescription', ({ dataTypeIDs }) => parameterTypes.set(wire, dataTypeIDs.join()))
  }
  wire.describe({ type: 'S', name })
}

/** Call this as soon as a response ends, because the next response may be read in the same turn of the event loop. */
function takeParameterTypes(client: PoolClient): string | null {
  const { connection } = client as unknown as { readonly connection: Wire }
  const types = parameterTypes.get(connection) ?? null
  if (types !== null) parameterTypes.set(connection, null)
  return types
}

type Done = (error: Error | null, results?: Result | Result[]) => void
type QueryClass = new (
  text: string,
  values: undefined,
  callback: Done,
) => {
  readonly _result: { _types: unknown; addRow(row: unknown): void }
  submit(wire: Wire): Error | null
  handleDataRow(message: DataRow): void
  handleCommandComplete(message: unknown, wire: Wire): void
}
type DataRow = { readonly fields: readonly (string | null)[] }
type PipelineQueryClass = new (
  parts: readonly PipelineStatement[],
  uses: readonly StatementUse[],
  unused: readonly string[],
  types: unknown,
  done: Done,
) => { readonly completed: number }

/** Keyed by the `Query` class that they extend, because an app may have several versions of `pg` installed. */
const classes = new WeakMap<QueryClass, PipelineQueryClass>()

/** Returns null if the client lacks the `pg` internals that pipelining needs. Statements must then be sent one at a time. */
export function pipelineQueryClassOf(client: PoolClient): PipelineQueryClass | null {
  const { Query } = client.constructor as { readonly Query?: QueryClass }
  const { connection } = client as unknown as { readonly connection?: Partial<Wire> }
  if (typeof Query !== 'function' || typeof connection?.parse !== 'function') return null
  const known = classes.get(Query)
  if (known !== undefined) return known
  const created = createPipelineQueryClass(Query)
  classes.set(Query, created)
  return created
}

function createPipelineQueryClass(Query: QueryClass): PipelineQueryClass {
  return class PipelineQuery extends Query {
    completed = 0
    /**
     * Tracing libraries append a comment to the text of a query without a name. OpenTelemetry does so on a plain copy of
     * the query, which is no longer a pipeline. An empty name prevents the copy, and `pg` treats it as no name.
     */
    readonly name = ''
    readonly #parts: readonly PipelineStatement[]
    readonly #uses: readonly StatementUse[]
    readonly #unused: readonly string[]

    constructor(parts: readonly PipelineStatement[], uses: readonly StatementUse[], unused: readonly string[], types: unknown, done: Done) {
      super('several statements', undefined, done)
      this._result._types = types
      this.#parts = parts
      this.#uses = uses
      this.#unused = unused
    }

    override handleDataRow(message: DataRow): void {
      const wanted = this.#parts[this.completed]?.rows
      if (wanted === 'text') this._result.addRow(message.fields)
      else if (wanted !== false) super.handleDataRow(message)
    }

    override handleCommandComplete(message: unknown, wire: Wire): void {
      this.completed += 1
      super.handleCommandComplete(message, wire)
    }

    override submit(wire: Wire): null {
      wire.stream.cork()
      try {
        for (const [index, { text, values, rows, locks }] of this.#parts.entries()) {
          const { name, parse, cached, expected } = this.#uses[index] as StatementUse
          if (parse) wire.parse({ name, text })
          if (expected !== undefined) {
            wire.parse({ name: '', text })
            requestParameterTypes(wire, '')
          } else if (cached !== null && locks !== undefined) requestParameterTypes(wire, name)
          wire.bind({ statement: name, values })
          if (rows) wire.describe({ type: 'P', name: '' })
          wire.execute(undefined)
        }
        // Close unused statements last. With a small cache, a statement that this pipeline executes may have been evicted.
        for (const name of this.#unused) wire.close({ type: 'S', name })
        wire.sync()
      } catch (error) {
        // `pg` does not catch this error, and may have called this method from a socket's listener. Destroying the socket
        // discards the incomplete pipeline, which is still corked, and fails the query.
        wire.stream.destroy(
          new HeadraceError('sql-failed', `A statement could not be encoded for PostgreSQL: ${errorMessage(error)}`, { cause: error }),
        )
      } finally {
        wire.stream.uncork()
      }
      return null
    }
  }
}

export async function sendPipeline(
  client: PoolClient,
  PipelineQuery: PipelineQueryClass,
  parts: readonly PipelineStatement[],
  prepared: PreparedStatements,
  statementsMax: number,
  types: CustomTypesConfig,
): Promise<Result[]> {
  const unused = prepared.unused
  const uses = parts.map(({ text, values, cacheable, locks }) =>
    prepared.use(text, cacheable && values.length <= describedParametersMax ? statementsMax : 0, locks),
  )
  const closing = [...new Set([...unused, ...prepared.unused])]
  let reportedTypes: string | null = null
  try {
    const results = await new Promise<Result | Result[]>((resolve, reject) => {
      const done: Done = (error, results) => {
        reportedTypes = takeParameterTypes(client)
        if (error !== null) recordFailedStatement(error, parts[query.completed])
        const isOutdated = reportedTypes !== null && uses.some(({ expected = reportedTypes }) => expected !== reportedTypes)
        // Report outdated parameter types even if the pipeline failed, because those types may have caused the failure.
        if (isOutdated && (error === null || !isConnectionLost(error))) reject(new OutdatedParameters())
        else if (error === null) resolve(results ?? [])
        else reject(error)
      }
      const query = new PipelineQuery(parts, uses, closing, types, done)
      client.query(query as never)
    })
    prepared.confirm(uses, reportedTypes)
    prepared.markClosed(closing)
    return Array.isArray(results) ? results : [results]
  } catch (error) {
    prepared.markUnconfirmed(uses)
    throw error
  }
}
