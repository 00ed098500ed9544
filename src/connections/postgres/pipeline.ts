/**
 * Several statements with parameters in one message: parsed where that is still
 * needed, bound and executed one after the other, with one Sync at the end. The
 * server stops at the first that fails and answers all of them at once, so a
 * transaction costs as many round trips as its caller waits.
 *
 * https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-EXT-QUERY
 *
 * The client of `pg` takes one statement per query. Its class Query is told what
 * the server answers, and copes with several results, so a subclass of it sends
 * the message.
 */
import type { CustomTypesConfig, PoolClient } from 'pg'
import type { Row } from '../../databases/contract.ts'
import { isConnectionLost, type QueryPhase, OutdatedParameters } from './errors.ts'
import type { PreparedStatements, StatementUse } from './prepared-statements.ts'

export interface Result {
  readonly command: string
  readonly rowCount: number | null
  readonly rows: Row[]
}

export const noResult: Result = { rows: [], rowCount: 0, command: '' }

/** One statement of a message. */
export interface PipelineStatement {
  readonly text: string
  readonly values: readonly (string | Buffer | null)[]
  /** Whether it may be kept parsed on the connection: not for texts that hold values. */
  readonly cacheable: boolean
  /** Whether it may return rows. */
  readonly rows: boolean
  /**
   * For a statement whose parameters get their types from columns, of which a message has
   * one at most: the same object for as long as its transaction lets go of no lock.
   */
  readonly locks?: object | undefined
  /** It only goes along: an error names the statement before it. */
  readonly isAuxiliary?: true
  /** What an error of this statement means, if that differs from the rest of its message. */
  readonly phase?: QueryPhase
}

/** By the error of a server that is still connected, the statement of the message that failed. */
export const failedStatements = new WeakMap<object, PipelineStatement>()

export function recordFailedStatement(error: unknown, part: PipelineStatement | undefined): void {
  if (part !== undefined && typeof error === 'object' && error !== null && !isConnectionLost(error)) failedStatements.set(error, part)
}

/** The part of the connection of `pg` that is used here. */
interface Wire {
  readonly stream: { cork(): void; uncork(): void }
  parse(message: { readonly name: string; readonly text: string }): void
  bind(message: { readonly statement: string; readonly values: readonly (string | Buffer | null)[] }): void
  describe(message: { readonly type: 'P' | 'S'; readonly name: string }): void
  execute(message: undefined): void
  close(message: { readonly type: 'S'; readonly name: string }): void
  sync(): void
  on(event: 'parameterDescription', listener: (message: { readonly dataTypeIDs: readonly number[] }) => void): void
}

/** By wire, the types of parameters in the answer that is being read. The client of `pg` tells them to no query. */
const parameterTypes = new WeakMap<object, string | null>()

function requestParameterTypes(wire: Wire, name: string): void {
  if (!parameterTypes.has(wire)) {
    parameterTypes.set(wire, null)
    wire.on('parameterDescription', ({ dataTypeIDs }) => parameterTypes.set(wire, dataTypeIDs.join()))
  }
  wire.describe({ type: 'S', name })
}

/** At the very end of an answer: the next one may be read in the same turn. */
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
) => { readonly _result: { _types: unknown }; submit(wire: Wire): Error | null; handleCommandComplete(message: unknown, wire: Wire): void }
type PipelineQueryClass = new (
  parts: readonly PipelineStatement[],
  uses: readonly StatementUse[],
  unused: readonly string[],
  types: unknown,
  done: Done,
) => { readonly completed: number }

/** By the class Query that they extend: an app may have several versions of `pg`. */
const classes = new WeakMap<QueryClass, PipelineQueryClass>()

/** Null: the client is of another kind, and takes one statement at a time. */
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
    /** How many statements have succeeded. */
    completed = 0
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
        // Last: with few names, one that this message uses may have to go for another.
        for (const name of this.#unused) wire.close({ type: 'S', name })
        wire.sync()
      } finally {
        wire.stream.uncork()
      }
      return null
    }
  }
}

/** Sends the parts as one message; resolves with a result for each. */
export async function sendPipeline(
  client: PoolClient,
  PipelineQuery: PipelineQueryClass,
  parts: readonly PipelineStatement[],
  prepared: PreparedStatements,
  statementsMax: number,
  types: CustomTypesConfig | undefined,
): Promise<Result[]> {
  const unused = prepared.unused
  const uses = parts.map(({ text, cacheable, locks }) => prepared.use(text, cacheable ? statementsMax : 0, locks))
  const closing = [...new Set([...unused, ...prepared.unused])]
  let reportedTypes: string | null = null
  try {
    const results = await new Promise<Result | Result[]>((resolve, reject) => {
      const done: Done = (error, results) => {
        reportedTypes = takeParameterTypes(client)
        if (error !== null) recordFailedStatement(error, parts[query.completed])
        const isOutdated = reportedTypes !== null && uses.some(({ expected = reportedTypes }) => expected !== reportedTypes)
        // The old types may also be why it has failed.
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
