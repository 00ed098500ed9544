/** Defines the options of `postgres(name, …)`. The options are validated when the database handle is created. */
import type { ClientConfig, Pool } from 'pg'
import { checkPoolerOption, type PoolerOptions } from '../../connections/postgres/pooler.ts'
import { preparedStatementsMax } from '../../connections/postgres/prepared-statements.ts'
import { checkSchemaName } from '../../connections/postgres/schema.ts'
import { postgresSettings, standardPostgresUrl } from '../../connections/postgres/url.ts'
import { redactUrl } from '../../connections/url.ts'
import { checkInteger } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { checkHandleOptions } from '../sql/database-options.ts'

export interface PostgresOptions extends PoolerOptions {
  /**
   * The connection URL, in the form `postgres://user:password@host:port/database`. A missing URL is refused only when the
   * database is opened, so a test can import the app without setting the URL.
   */
  readonly url?: string | undefined
  /**
   * The URLs of the shards, to use instead of `url`: one database for each partition of the app, on any servers. The
   * number and the order of the shards are fixed once the app has data.
   */
  readonly urls?: readonly string[] | undefined
  /** Your own `pg` pool, to use instead of `url`. Headrace does not close this pool. */
  readonly pool?: Pool | undefined
  /**
   * The SQL that creates the app's tables. `headrace migrate` runs this SQL every time, so it must be idempotent
   * (`create table if not exists …`).
   */
  readonly schema?: string | undefined
  /**
   * The PostgreSQL schema that contains Headrace's own tables. Default: the schema in which the tables already exist.
   * `headrace migrate` creates new tables in the schema `headrace`. Apps that share a database must each set a
   * different schema.
   *
   * If the search path starts with another schema than `public`, such as `shop`, new tables go to `headrace_shop`. If a
   * role is named `headrace`, they go to `headrace_public`.
   */
  readonly headraceSchema?: string | undefined
  /**
   * The maximum number of connections that a node opens for everything except queries. Default: 10, or with partitions
   * two plus four for each partition in the database. An app needs at least three, or with partitions two plus three
   * for each partition, and raises a lower value with a warning. A stricter `isolation` adds one for each owner. Cannot be combined with `pool`.
   */
  readonly poolMax?: number | undefined
  /**
   * The maximum number of connections that a node opens for queries. These connections are separate, so queries never
   * queue behind transactions. Default: 4. Cannot be combined with `pool`.
   */
  readonly readersMax?: number | undefined
  /** The timeout for opening a connection or waiting for a free connection, in milliseconds. Default: 5000. */
  readonly connectTimeoutMs?: number | undefined
  /**
   * The timeout for a read, or for a transaction management call such as COMMIT PREPARED, in milliseconds. Default:
   * 10000. Statements inside a transaction use that transaction's timeout instead.
   */
  readonly statementTimeoutMs?: number | undefined
  /**
   * How long a transaction management call waits for a lock that a running transaction holds, in milliseconds. The call
   * then fails with 'sql-busy'. Default: 1000.
   */
  readonly lockTimeoutMs?: number | undefined
  /**
   * How long a session may be idle inside a transaction before the server terminates the session, in milliseconds.
   * Default: 60000. An app raises this value to four times the longest `timeoutMs` of its commands, plus one second.
   */
  readonly idleTimeoutMs?: number | undefined
  /** The isolation level of transactions. Default: 'read committed'. */
  readonly isolation?: 'read committed' | 'repeatable read' | 'serializable' | undefined
  /**
   * If true, statements are sent without waiting for the results of earlier statements. Default: true. Set it to false
   * to use COPY or cursors through the raw client. Cannot be combined with `pool`.
   */
  readonly pipeline?: boolean | undefined
  /** The maximum number of prepared statements that each transaction connection caches. 0 disables the cache. Default: 100. */
  readonly preparedStatementsMax?: number | undefined
}

/** The default, minimum and maximum of each numeric option. */
const bounds = {
  poolMax: [10, 1, 1_000],
  readersMax: [4, 1, 1_000],
  connectTimeoutMs: [5_000, 10, 600_000],
  statementTimeoutMs: [10_000, 10, 3_600_000],
  lockTimeoutMs: [1_000, 10, 600_000],
  idleTimeoutMs: [60_000, 100, 86_400_000],
  preparedStatementsMax: [preparedStatementsMax, 0, 10_000],
} as const

type Bounds = { readonly [Name in keyof typeof bounds]: number }

/** The PostgreSQL options after validation, with defaults applied. */
export interface ResolvedOptions extends Bounds, PoolerOptions {
  /** Returns the client settings that were parsed from `url`. Undefined if the user passed no URL. */
  readonly settings: (() => ClientConfig) | undefined
  readonly pool: Pool | undefined
  readonly schema: string | undefined
  readonly headraceSchema: string | undefined
  readonly isolation: string
  readonly pipeline: boolean
}

const optionNames = ['url', 'urls', 'pool', 'pooler', 'schema', 'headraceSchema', 'isolation', 'pipeline', ...Object.keys(bounds)]
const managedPoolOptions = ['poolMax', 'readersMax', 'pipeline'] as const
const isolations = ['read committed', 'repeatable read', 'serializable']

export function resolveOptions(name: string, options: PostgresOptions): ResolvedOptions {
  checkHandleOptions('PostgreSQL', name, options, optionNames)
  const invalid = (message: string): HeadraceError => new HeadraceError('option-invalid', message)
  const ofDatabase = `of PostgreSQL '${name}'`
  const { url, pool, schema, headraceSchema, isolation = 'read committed', pipeline = true } = options
  if (url !== undefined && pool !== undefined) throw invalid(`Specify either the url ${ofDatabase} or a pool of your own, but not both.`)
  checkPoolerOption(`PostgreSQL '${name}'`, options)
  if (pool !== undefined) {
    if (typeof pool !== 'object' || pool === null || typeof pool.connect !== 'function')
      throw invalid(`The pool ${ofDatabase} must be a Pool from the package pg.`)
    for (const option of managedPoolOptions) {
      if (options[option] !== undefined) throw invalid(`The option '${option}' ${ofDatabase} is set by your pool: leave it out.`)
    }
  }
  if (headraceSchema !== undefined) checkSchemaName(`The option 'headraceSchema' ${ofDatabase}`, headraceSchema)
  if (!isolations.includes(isolation)) throw invalid(`The option 'isolation' ${ofDatabase} must be one of: ${isolations.join(', ')}.`)
  if (typeof pipeline !== 'boolean') throw invalid(`The option 'pipeline' ${ofDatabase} must be true or false.`)
  const numbers = Object.entries(bounds).map(([option, [defaultValue, min, max]]) => {
    const value = options[option as keyof Bounds] ?? defaultValue
    checkInteger(`The option '${option}' ${ofDatabase}`, value, min, max)
    return [option, value]
  })
  const settings = url === undefined ? undefined : postgresSettings(`PostgreSQL '${name}'`, url)
  return { ...(Object.fromEntries(numbers) as Bounds), settings, pool, schema, headraceSchema, isolation, pipeline, pooler: options.pooler }
}

const shardsMax = 256

/** Throws 'option-invalid'. */
export function shardOptionsOf(name: string, { urls, ...common }: PostgresOptions): PostgresOptions[] {
  const refuse = (problem: string): never => {
    throw new HeadraceError('option-invalid', `The urls of PostgreSQL '${name}' ${problem}`)
  }
  if (common.url !== undefined || common.pool !== undefined) refuse('replace url and pool. Specify only one of the three.')
  if (!Array.isArray(urls) || urls.length < 2 || urls.length > shardsMax)
    refuse(`must be a list of 2 to ${shardsMax} URLs. For one database, use url.`)
  return (urls as readonly string[]).map((url, index, all) => {
    if (url !== undefined) standardPostgresUrl(`PostgreSQL '${name}' at index ${index}`, url)
    if (url !== undefined && all.indexOf(url) < index)
      refuse(`name the same database twice, at index ${all.indexOf(url)} and ${index}. Give each shard a database of its own.`)
    return { ...common, url }
  })
}

export function redactOptions(options: PostgresOptions): Readonly<Record<string, unknown>> {
  const { url, urls, ...others } = options
  const redact = (each: string): string => redactUrl(standardPostgresUrl('PostgreSQL', each))
  if (urls !== undefined) return Object.freeze({ urls: urls.map((each) => each && redact(each)), ...others })
  return Object.freeze(url === undefined ? others : { url: redact(url), ...others })
}
