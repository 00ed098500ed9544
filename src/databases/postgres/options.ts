/** The options of `postgres(name, …)`: checked when the handle is made. */
import type { ClientConfig, Pool } from 'pg'
import { preparedStatementsMax } from '../../connections/postgres/prepared-statements.ts'
import { checkSchemaName } from '../../connections/postgres/schema.ts'
import { isPostgresUrl, postgresSettings } from '../../connections/postgres/url.ts'
import { redactUrl } from '../../connections/url.ts'
import { checkInteger } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { checkHandleOptions } from '../sql/handle-options.ts'

export interface PostgresOptions {
  /** `postgres://user:password@host:port/database`. */
  readonly url?: string | undefined
  /** A pool of your own instead (`pg`). It is not ended here. */
  readonly pool?: Pool | undefined
  /**
   * SQL that makes the tables of the app, run by `headrace migrate`: write it so
   * that a second run changes nothing (`create table if not exists …`).
   */
  readonly schema?: string | undefined
  /**
   * The PostgreSQL schema of Headrace's own tables. Default: where they are; `headrace migrate`
   * makes new ones in `headrace`. Apps that share a database name one each.
   */
  readonly headraceSchema?: string | undefined
  /** Connections for transactions. Default: 10. Not with a pool of your own. */
  readonly poolMax?: number | undefined
  /** Connections for reads outside of transactions, which are never kept waiting by transactions. Default: 4. Not with a pool of your own. */
  readonly readersMax?: number | undefined
  /** How long a connection may take to open, or to become free, in milliseconds. Default: 5000. */
  readonly connectTimeoutMs?: number | undefined
  /** How long a read, or a call about a transaction, may take, in milliseconds. Default: 10000. Statements of a transaction have the bound of the transaction. */
  readonly statementTimeoutMs?: number | undefined
  /** How long a call waits for a branch under way before it is 'sql-busy', in milliseconds. Default: 1000. */
  readonly lockTimeoutMs?: number | undefined
  /** How long a transaction may wait for its client before the server ends it, in milliseconds. Default: 60000. */
  readonly idleTimeoutMs?: number | undefined
  /** Default: 'read committed'. */
  readonly isolation?: 'read committed' | 'repeatable read' | 'serializable' | undefined
  /** Sends statements before the earlier ones are answered. Default: true. Turn it off for COPY and cursors through the raw client. Not with a pool of your own. */
  readonly pipeline?: boolean | undefined
  /** Statements that each connection for transactions keeps parsed; 0 turns it off. Default: 100. */
  readonly preparedStatementsMax?: number | undefined
}

/** Default, least and most. */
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

/** Every option, checked, with its default. */
export interface ResolvedOptions extends Bounds {
  /** What the url says. */
  readonly settings: (() => ClientConfig) | undefined
  readonly pool: Pool | undefined
  readonly schema: string | undefined
  readonly headraceSchema: string | undefined
  readonly isolation: string
  readonly pipeline: boolean
}

const optionNames = ['url', 'pool', 'schema', 'headraceSchema', 'isolation', 'pipeline', ...Object.keys(bounds)]
const managedPoolOptions = ['poolMax', 'readersMax', 'pipeline'] as const
const isolations = ['read committed', 'repeatable read', 'serializable']

export function resolveOptions(name: string, options: PostgresOptions): ResolvedOptions {
  checkHandleOptions('PostgreSQL', name, options, optionNames)
  const invalid = (message: string): HeadraceError => new HeadraceError('option-invalid', message)
  const ofDatabase = `of PostgreSQL '${name}'`
  const { url, pool, schema, headraceSchema, isolation = 'read committed', pipeline = true } = options
  if ((url === undefined) === (pool === undefined))
    throw invalid(`Specify either the url ${ofDatabase} or a pool of your own, but not both.`)
  if (url !== undefined && !isPostgresUrl(url))
    throw invalid(`The url ${ofDatabase} is not valid: use postgres://user:password@host:port/database.`)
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
  return { ...(Object.fromEntries(numbers) as Bounds), settings, pool, schema, headraceSchema, isolation, pipeline }
}

/** The options as others may see them: a password is not shown. */
export function redactOptions(options: PostgresOptions): Readonly<Record<string, unknown>> {
  const { url, ...others } = options
  if (url === undefined) return Object.freeze(others)
  return Object.freeze({ url: redactUrl(url), ...others })
}
