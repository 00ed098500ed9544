/**
 * Recognises the engines that use PostgreSQL's protocol but are not PostgreSQL, so that errors can name the engine.
 *
 * Headrace has not been tried on these engines. They are not refused, because an app may already run on them. Citus is
 * an extension of PostgreSQL itself, and is checked in `databases/postgres/engine-checks.ts`.
 */
import type { PoolClient } from 'pg'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isConnectionLost, postgresError } from './errors.ts'

export type Lookalike = 'CockroachDB' | 'YugabyteDB'

/** `version()` returns a text such as "CockroachDB CCL v25.4.0 (…)" or "PostgreSQL 15.12-YB-2025.2.0.0-b0 on …". */
export function lookalikeOf(version: unknown): Lookalike | null {
  if (/^CockroachDB /.test(String(version))) return 'CockroachDB'
  return /^PostgreSQL [\d.]+-YB-/.test(String(version)) ? 'YugabyteDB' : null
}

/** Returns the sentence that is appended to the description of a failure on such an engine. */
export const lookalikeNote = (lookalike: Lookalike): string =>
  `The server is ${lookalike}, which Headrace does not support: see docs/engines/engines.md#compatible-engines.`

/** The SQLSTATEs with which an engine reports a feature, function, setting or syntax that it lacks, or an internal error. */
const lackingFeature = /^(?:0A|22023|42|XX)/

/** Names the engine in an error that a difference from PostgreSQL may have caused. Returns any other error unchanged. */
export function withLookalikeNote(error: HeadraceError, lookalike: Lookalike | null): HeadraceError {
  if (lookalike === null || !lackingFeature.test(String(error.details?.['sqlState']))) return error
  return new HeadraceError(error.code, `${error.message} ${lookalikeNote(lookalike)}`, {
    details: { ...error.details },
    cause: error.cause,
  })
}

/**
 * Throws the error of a statement that sets up a new connection. If the server refused the statement, first asks which
 * engine it is. For example, older versions of CockroachDB lack a setting that the first statement reads.
 */
export async function throwSetupError(name: string, client: PoolClient, error: unknown): Promise<never> {
  if (isConnectionLost(error)) throw error
  const version = await client.query('select version()').then(
    ({ rows }) => rows[0]?.version,
    () => null,
  )
  throw withLookalikeNote(postgresError(name, error, 'connect'), lookalikeOf(version))
}
