/**
 * Defines `postgres(name, …)`, which declares a named PostgreSQL database for an app or a transaction coordinator. The
 * returned handle connects only on demand.
 */
import { ConnectionPool } from '../../connections/postgres/connection-pool.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ConnectOptions, Participant, ParticipantHandle } from '../participant-contract.ts'
import { missingUrlError } from '../sql/database-options.ts'
import { Connections } from './connections.ts'
import { type ResolvedOptions, resolveOptions, type PostgresOptions, redactOptions, shardOptionsOf } from './options.ts'
import { PostgresParticipant } from './participant.ts'
import { sessionSettingsSql } from './session-settings.ts'
import { columnTypes } from './methods/values.ts'
import { tableCatalog } from './catalog/declared-tables.ts'

/** The connections for calls such as COMMIT PREPARED, in addition to one connection per transaction. */
const auxiliaryMax = 2

/**
 * Declares a PostgreSQL database for an app or a coordinator.
 *
 * ```ts
 * const shop = postgres('shop', {
 *   url: process.env.SHOP_URL, // postgres://user:password@host:5432/shop
 *   schema: 'create table if not exists stock (sku text primary key, units integer not null)',
 * })
 * ```
 *
 * Throws 'option-invalid' or 'option-unknown' if the name or the options are not valid.
 */
export function postgres<const Name extends string>(name: Name, options: PostgresOptions): ParticipantHandle<Name> {
  const resolved = resolveOptions(name, options)
  const shards = options.urls === undefined ? undefined : shardOptionsOf(name, options).map((shard) => postgres(name, shard))
  const extraPerCommit = needsCatalogConnection(resolved) ? 1 : 0
  return Object.freeze({
    kind: 'database',
    name,
    engine: 'postgres',
    options: redactOptions(options),
    tableCatalog,
    ...(shards !== undefined && { shards }),
    ...(options.pool === undefined && { poolSizes: { poolMax: options.poolMax, readersMax: resolved.readersMax, extraPerCommit } }),
    connect: (connectOptions: ConnectOptions = {}) => (shards === undefined ? connect(name, resolved, connectOptions) : refuseShards(name)),
  })
}

const needsCatalogConnection = ({ isolation }: ResolvedOptions): boolean => isolation !== 'read committed'

async function refuseShards(name: string): Promise<never> {
  throw new HeadraceError('option-invalid', `PostgreSQL '${name}' has urls, which only an app with partitions can use. Use url here.`)
}

async function connect(name: string, resolved: ResolvedOptions, connectOptions: ConnectOptions): Promise<Participant> {
  const { budget, branchesMax, idleMsMin = 0, app, homeSchema = resolved.headraceSchema } = connectOptions
  const isolation = resolved.isolation === 'repeatable read' && connectOptions.sharesLocks === true ? 'serializable' : resolved.isolation
  const options = { ...resolved, app, isolation, headraceSchema: homeSchema, idleTimeoutMs: Math.max(resolved.idleTimeoutMs, idleMsMin) }
  const { settings, pool, poolMax, readersMax, connectTimeoutMs, statementTimeoutMs, pipeline } = options
  const common = { name, connectTimeoutMs, types: columnTypes, statementsMax: options.preparedStatementsMax, pooler: options.pooler }
  if (pool !== undefined) {
    const catalog = needsCatalogConnection(options) ? new Connections(ConnectionPool.beside(pool, common)) : null
    return new PostgresParticipant(name, options, new Connections(ConnectionPool.wrap(pool, common), branchesMax), null, catalog)
  }
  if (settings === undefined) throw missingUrlError('PostgreSQL', name)
  const open = (purpose: string, max: number, sessionSettings?: string): ConnectionPool =>
    ConnectionPool.open(
      { ...settings(), application_name: `headrace:${name}:${purpose}`, pipeline, max: Math.min(max, budget?.max ?? max) },
      { ...common, budget, ...(sessionSettings !== undefined && { sessionSettings }) },
    )
  const branches = open('transactions', branchesMax === undefined ? poolMax : branchesMax + auxiliaryMax, sessionSettingsSql)
  const readOnlySql = `set default_transaction_read_only = on; set statement_timeout = ${statementTimeoutMs}`
  const readers = open('reads', readersMax, `${sessionSettingsSql}; ${readOnlySql}`)
  const catalog = needsCatalogConnection(options) ? new Connections(open('catalog', 1)) : null
  return new PostgresParticipant(name, options, new Connections(branches), new Connections(readers), catalog)
}
