/** Creates and drops scratch databases on a MySQL or MariaDB server. */
import { coreOf, destroyConnection, loadDriver } from '../../../connections/mysql/driver.ts'
import { errno, errnoOf, mysqlError } from '../../../connections/mysql/errors.ts'
import { mysqlTarget } from '../../../connections/mysql/url.ts'
import type { Row } from '../../../databases/contract.ts'
import { mysql } from '../../../databases/mysql/database.ts'
import { layoutsIn } from '../../../databases/mysql/system-tables/table-name-layouts.ts'
import { pause } from '../../../std/async/backoff.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { ScratchServer } from './contract.ts'
import { databaseUrl } from './scratch-databases.ts'

/** The name of the server in error messages. */
const label = 'servers.mysql'
const connectTimeoutMs = 10_000
const statementTimeoutMs = 60_000
/** How long a drop waits for killed sessions to end, and then for each lock. */
const dropWaitS = 10
const sessionsPollMs = 10

const accessDenied = 1044
const unknownDatabase = 1049
const unknownSession = 1094

type Query = (sql: string, values?: readonly unknown[]) => Promise<readonly Row[]>

export function mysqlServer(serverUrl: string): ScratchServer {
  // Every account may connect to information_schema, so the database in the URL need not exist, and is never opened.
  const target = mysqlTarget(`MySQL '${label}'`, URL.canParse(serverUrl) ? databaseUrl(serverUrl, 'information_schema') : serverUrl)
  const context = { name: label, address: target.address.replace('/information_schema', '') }

  async function inSession<T>(work: (query: Query) => Promise<T>): Promise<T> {
    const driver = await loadDriver()
    const throwMapped = (error: unknown): never => {
      throw mysqlError(error, context)
    }
    const connection = await driver.createConnection({ ...target.options(driver), connectTimeout: connectTimeoutMs }).catch(throwMapped)
    connection.on('error', () => undefined)
    try {
      return await work(async (sql, values = []) => {
        const [rows] = await connection.query({ sql, timeout: statementTimeoutMs, rowsAsArray: false }, [...values]).catch(throwMapped)
        return rows as Row[]
      })
    } finally {
      destroyConnection(coreOf(connection))
    }
  }

  return {
    list: (prefix) =>
      inSession(async (query) => {
        const [clock] = await query('select unix_timestamp() as seconds')
        const visible = await query('select schema_name as name from schemata where instr(schema_name, ?) = 1', [prefix])
        return { nowS: Number(clock?.['seconds']), names: visible.map(({ name }) => String(name)) }
      }),
    async create(name) {
      await inSession((query) => query(`create database ${name}`).catch(explainRefusal))
      return databaseUrl(serverUrl, name)
    },
    drop: (name) =>
      inSession(async (query) => {
        await query(`set session lock_wait_timeout = ${dropWaitS}, session innodb_lock_wait_timeout = ${dropWaitS}, session autocommit = 1`)
        await killSessions(query, name)
        await rollBackPrepared(query, name)
        await query(`drop database if exists ${name}`)
      }),
    // `headraceSchema` names another database on the server, which all test apps would share with the app itself.
    handleAt: (url, { name, options: { address: _, ...options } }) => mysql(name, { ...options, url, headraceSchema: undefined }),
  }
}

/** Waits for the sessions to end. MariaDB would lose a branch that is rolled back while its session is disconnecting. */
async function killSessions(query: Query, database: string): Promise<void> {
  const deadline = performance.now() + dropWaitS * 1_000
  while (performance.now() < deadline) {
    const sessions = await query('select id as id from processlist where db = ?', [database])
    if (sessions.length === 0) return
    for (const { id } of sessions) await query(`kill connection ${Number(id)}`).catch(ignoring(unknownSession))
    await pause(sessionsPollMs)
  }
}

/** XA RECOVER lists the branches of the whole server without their databases, so their uncommitted markers identify them. */
async function rollBackPrepared(query: Query, database: string): Promise<void> {
  const readMarkers = async (isolation: string): Promise<readonly Row[]> => {
    await query(`set session transaction isolation level ${isolation}`)
    return query(`select gid, participant from ${layoutsIn(database).current.branches}`).catch(ignoring(errno.noSuchTable, unknownDatabase))
  }
  const xidOf = ({ gid, participant }: Row): string => `${String(gid)} ${String(participant)}`
  const committed = new Set((await readMarkers('read committed')).map(xidOf))
  for (const marker of await readMarkers('read uncommitted')) {
    if (committed.has(xidOf(marker))) continue
    await query('xa rollback ?, ?', [marker['gid'], marker['participant']]).catch(ignoring(errno.unknownXid, errno.xaRolledBack))
  }
}

/** Returns an error handler that treats the given error numbers as an empty result. */
const ignoring =
  (...numbers: readonly number[]) =>
  (error: unknown): readonly Row[] => {
    if (numbers.includes(errnoOf(error) ?? 0)) return []
    throw error
  }

function explainRefusal(error: unknown): never {
  if (errnoOf(error) !== accessDenied) throw error
  throw new HeadraceError(
    'engine-refused',
    `The account in ${label} may not create a scratch database. Use another account, or run: GRANT ALL ON \`headrace\\_test\\_%\`.* TO the_account.`,
    { cause: error },
  )
}
