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
import { readerOf, type Verb } from '../sql/method-calls.ts'
import type { Catalog } from './catalog/table-metadata.ts'
import type { Connections } from './connections.ts'
import { forTransaction } from './session-settings.ts'
import type { Verbs } from './methods/methods.ts'

export interface ReaderContext {
  readonly name: string
  /** Of a pool of our own, they are set to only read; those of the user's pool also write. */
  readonly connections: Connections
  readonly catalog: Catalog
  readonly verbs: Verbs
  readonly statementTimeoutMs: number
}

type Answer = Row[] | number

export function postgresReader({ name, connections, catalog, verbs, statementTimeoutMs }: ReaderContext): ReadDatabase {
  const deadlineMs = statementTimeoutMs + deadlineGraceMs
  const begin = `begin read only; set local statement_timeout = ${statementTimeoutMs}; ${forTransaction.join('; ')}`

  /** Null as in `PostgresConnection.read`. */
  async function send(connection: PostgresConnection, verb: Verb): Promise<Answer | null> {
    const columns = 'column' in verb ? [verb.column] : []
    const { text, values, read } =
      verb.verb === 'sql'
        ? verbs.sql(verb)
        : verbs.statement(verb, await catalog.of(verbs.names.table(verb.table), columns, connection, deadlineMs))
    const results = await connection.read([{ text, values, keep: false, rows: true }], 'read', deadlineMs)
    return results === null ? null : read(results[0] ?? noResult)
  }

  async function tryToRead(verb: Verb): Promise<Answer | null> {
    const connection = await connections.take()
    try {
      if (connections.pool.isOwn && !connection.greeting.pooled) return await send(connection, verb)
      // Sessions that others use, too, may write.
      await connection.script(begin, 'read', deadlineMs)
      try {
        return await send(connection, verb)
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

  const read = async (verb: Verb): Promise<Answer> => (await tryToRead(verb)) ?? read(verb)

  return readerOf(async (verb) => {
    try {
      return await read(verb)
    } catch (error) {
      if (verb.verb === 'sql' || !catalog.forgetAfter(error, verb.table)) throw error
      // Once more, with a fresh look at the table.
      return read(verb)
    }
  })
}
