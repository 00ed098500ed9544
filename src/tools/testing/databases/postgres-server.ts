/** Creates and drops scratch databases on a PostgreSQL server. This file loads `pg`, so import it only on demand. */
import { sqlLiteral } from '../../../connections/migration-steps.ts'
import { ConnectionPool } from '../../../connections/postgres/connection-pool.ts'
import { postgresSettings, standardPostgresUrl } from '../../../connections/postgres/url.ts'
import type { Row } from '../../../databases/contract.ts'
import { postgres } from '../../../databases/postgres/database.ts'
import { columnTypes } from '../../../databases/postgres/methods/values.ts'
import { retry } from '../../../std/async/retry.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { ScratchServer } from './contract.ts'
import { databaseUrl } from './scratch-databases.ts'

/** The name of the server in error messages. */
const label = 'servers.postgres'
const connectTimeoutMs = 10_000
const statementTimeoutMs = 60_000
/** A client may reconnect between the termination of its session and the drop, so the drop is attempted this many times. */
const dropAttemptsMax = 3
const dropPauseMs = 50

const insufficientPrivilege = '42501'
const objectInUse = '55006'
const sqlStateOf = (error: unknown): unknown => (HeadraceError.is(error) ? error.details?.['sqlState'] : undefined)

type Query = (text: string) => Promise<readonly Row[]>

export function postgresServer(input: string): ScratchServer {
  const serverUrl = standardPostgresUrl(`${label} of createTestApp`, input)
  // PostgreSQL has no session without a database. Nothing is read from or written to the tables of this database.
  const adminUrl = new URL(serverUrl).pathname.length > 1 ? serverUrl : databaseUrl(serverUrl, 'postgres')

  const dropOnce = (name: string): Promise<void> =>
    inSession(adminUrl, async (query) => {
      // DROP DATABASE … WITH (FORCE) is not used, because PostgreSQL 12 lacks it.
      await query(`select pg_terminate_backend(pid) from pg_stat_activity where datname = '${name}' and pg_has_role(usesysid, 'usage')`)
      const prepared = await query(`select gid from pg_prepared_xacts where database = '${name}'`)
      // Only a session in the same database can roll back a prepared transaction.
      if (prepared.length > 0)
        await inSession(databaseUrl(serverUrl, name), async (queryScratch) => {
          for (const { gid } of prepared) await queryScratch(`rollback prepared ${sqlLiteral(String(gid))}`)
        })
      await query(`drop database if exists ${name}`)
    })

  return {
    list: (prefix) =>
      inSession(adminUrl, async (query) => {
        const [clock] = await query('select floor(extract(epoch from now()))::text as seconds')
        const own = await query(`select datname from pg_database where starts_with(datname, '${prefix}') and pg_has_role(datdba, 'usage')`)
        return { nowS: Number(clock?.['seconds']), names: own.map(({ datname }) => String(datname)) }
      }),
    async create(name) {
      await inSession(adminUrl, (query) => query(`create database ${name}`).catch(explainRefusal))
      return databaseUrl(serverUrl, name)
    },
    drop: (name) =>
      retry(() => dropOnce(name), {
        shouldRetry: (error, attempt) => sqlStateOf(error) === objectInUse && attempt < dropAttemptsMax,
        signal: undefined,
        baseMs: dropPauseMs,
        maxMs: dropPauseMs,
      }),
    handleAt: (url, { name, options }) => postgres(name, { ...options, url, urls: undefined, pool: undefined }),
    shardsAt: (urls, { name, options }) => postgres(name, { ...options, url: undefined, urls, pool: undefined }),
  }
}

function explainRefusal(error: unknown): never {
  if (sqlStateOf(error) !== insufficientPrivilege) throw error
  throw new HeadraceError(
    'engine-refused',
    `The account in ${label} may not create a scratch database. Use another account, or run: ALTER ROLE the_account CREATEDB.`,
    { cause: error },
  )
}

async function inSession<T>(url: string, work: (query: Query) => Promise<T>): Promise<T> {
  const settings = postgresSettings(`PostgreSQL '${label}'`, url)()
  const pool = ConnectionPool.open({ ...settings, max: 1 }, { name: label, connectTimeoutMs, types: columnTypes, statementsMax: 0 })
  try {
    const connection = await pool.acquire()
    try {
      return await work(async (text) => (await connection.query(text, [], 'call', statementTimeoutMs)).rows)
    } finally {
      connection.release()
    }
  } finally {
    await pool.close()
  }
}
