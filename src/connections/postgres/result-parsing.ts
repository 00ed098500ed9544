/**
 * Makes the results of Headrace's statements independent of how the app has configured `pg` for its own queries. An app
 * may register type parsers globally or on its pool, and may ask for all results in the binary format. Every statement
 * therefore brings its own parsers, and asks for the text format.
 */
import type { CustomTypesConfig } from 'pg'

const oid = { bool: 16, int2: 21, int4: 23, json: 114, float8: 701, jsonb: 3802 }

const parsers: Readonly<Record<number, (text: string) => unknown>> = {
  [oid.bool]: (text) => text === 't',
  [oid.int2]: Number,
  [oid.int4]: Number,
  [oid.float8]: Number,
  [oid.json]: JSON.parse,
  [oid.jsonb]: JSON.parse,
}

/** The parsers for statements on the tables of queues, locks and fences. A value of any other type, such as bigint, stays text. */
export const builtInTypes = { getTypeParser: (type: number) => parsers[type] ?? String } as CustomTypesConfig

interface Query {
  readonly text: string
  readonly values?: readonly unknown[]
  readonly queryMode?: 'extended'
  readonly types: CustomTypesConfig
}

interface PgClient {
  binary?: boolean
  query(query: never): unknown
}

/** Returns true for a client of `pg`, as opposed to a pool, or another library's object with a `query` method. */
export const isPgClient = (client: object): client is PgClient & { readonly getTypeParser: unknown } =>
  typeof (client as { readonly getTypeParser?: unknown }).getTypeParser === 'function'

/** Sends a query whose results are in the text format, and are parsed by `query.types`. */
export function queryAsText<Result>(client: PgClient, query: Query): Promise<Result> {
  if (!client.binary) return client.query(query as never) as Promise<Result>
  // A query cannot override this setting of its client. However, `pg` reads the setting only during the call.
  client.binary = false
  try {
    return client.query(query as never) as Promise<Result>
  } finally {
    client.binary = true
  }
}
