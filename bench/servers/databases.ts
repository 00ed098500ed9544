/**
 * Starts private database servers with their default durability, and creates the data of the measured programs.
 *
 * A *relay* (relay.c) before a server adds a delay to each round trip. A *store* holds the tables of one workload. It
 * counts the commands that were acknowledged to callers, and checks that its tables contain exactly these commands.
 *
 * The servers keep their files in the temporary folder. If that folder is in memory, set TMPDIR to a folder on a disk.
 */
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import path from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { DatabaseSync } from 'node:sqlite'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { startServer } from '../../src/tools/dev-servers/server-process.ts'
import { type Server, startMariadb, startPostgres } from '../../test/support/dev-servers/servers.ts'
import type { Contender, Context } from '../harness.ts'

export type Row = Readonly<Record<string, unknown>>
export type Environment = Readonly<Record<string, string>>

/** Runs SQL directly, so that it depends neither on a relay nor on the measured program. */
export type Query = (sql: string) => Promise<Row[]>

export interface Database {
  /** The URL for the measured programs, which goes through the relay. */
  readonly url: string
  readonly query: Query
}

export interface DatabaseServer {
  readonly server: Server
  /** Creates a database, runs `setupSql` in it, and adds Headrace's own tables unless `setupSql` is left out. */
  createDatabase(setupSql?: string): Promise<Database>
}

export interface Workload {
  /** The Headrace app. */
  readonly app: URL
  /** The server that does the same work without Headrace. */
  readonly baseline: URL
  /** The variable in which the app expects the URL of PostgreSQL. Default: BENCH_URL. */
  readonly urlVariable?: string
  readonly setupSql: string
  /** Returns one row. Its column `commands` counts the applied commands, and all other columns must be zero. */
  readonly verificationSql: string
}

export interface Store {
  readonly workload: Workload
  /** Tells a measured program where the data is: BENCH_URL for PostgreSQL, or BENCH_DATA for a directory with shop.sqlite. */
  readonly environment: Environment
  readonly query: Query
  /** The number of commands that were acknowledged as committed. The driver counts them. */
  acknowledged: number
  verify(): Promise<void>
}

/** The time that the relay takes to wake up twice in a round trip. It varies between 100 and 300. */
const wakeUpUs = 200

/** Stops the server when the context ends. */
export async function owned<Started extends Pick<Server, 'stop'>>(context: Context, starting: Promise<Started>): Promise<Started> {
  const server = await starting
  context.defer(() => server.stop())
  return server
}

export function startRelay(context: Context, target: Server, delayMs: number): Promise<Server> {
  const oneWayDelayUs = (delayMs * 1_000 - wakeUpUs) / 2
  const relay = startServer({
    name: 'relay',
    stopSignal: 'SIGTERM',
    readyLine: /The relay is listening/,
    async prepare(directory) {
      const args = ['-O2', '-o', path.join(directory, 'relay'), path.join(import.meta.dirname, 'relay.c')]
      await promisify(execFile)('cc', args).catch((cause: unknown) => {
        throw new Error('The relay needs a C compiler, Linux 5.11 and glibc 2.35. On Debian, run: apt-get install gcc libc6-dev', { cause })
      })
    },
    command: (directory, port) => ({ program: path.join(directory, 'relay'), args: [port, target.port, oneWayDelayUs].map(String) }),
    url: (port) => withPort(target.url, port),
  })
  return owned(context, relay)
}

export const withPort = (url: string, port: number): string => url.replace(/:\d+\//, `:${port}/`)

let databases = 0

async function distant(context: Context, server: Server, delayMs: number, connect: (url: string) => Query) {
  const { port } = delayMs === 0 ? server : await startRelay(context, server, delayMs)
  const admin = connect(server.url)
  return async (options = '') => {
    const name = `bench_${databases++}`
    await admin(`create database ${name} ${options}`)
    const directUrl = server.url.replace(/[^/]+$/, name)
    return { url: withPort(directUrl, port), directUrl, query: connect(directUrl) }
  }
}

async function migrate(handle: ReturnType<typeof postgres<'bench'>>): Promise<void> {
  const connection = await handle.connect()
  await connection.migrate()
  await connection.close()
}

/** Starts PostgreSQL, `delayMs` away. With 0, it has no relay. */
export async function postgresAt(context: Context, delayMs: number): Promise<DatabaseServer> {
  const args = ['-c', 'shared_buffers=512MB', '-c', 'max_wal_size=4GB']
  const server = await owned(context, startPostgres({ maxConnections: 300, maxPreparedTransactions: 200, args }))
  const create = await distant(context, server, delayMs, (connectionString) => {
    // A benchmark may kill the server, and the pool then connects again.
    const pool = new pg.Pool({ connectionString, max: 1 }).on('error', () => {})
    context.defer(() => pool.end())
    return async (sql) => (await pool.query(sql)).rows
  })
  return {
    server,
    async createDatabase(setupSql) {
      const { url, directUrl, query } = await create()
      if (setupSql === undefined) return { url, query }
      await query(setupSql)
      // With statistics for an empty table, PostgreSQL would cache plans that scan the whole table while it grows.
      for (const { relname } of await query('select relname from pg_stat_user_tables where pg_relation_size(relid) > 0'))
        await query(`vacuum analyze ${relname}`)
      await migrate(postgres('bench', { url: directUrl }))
      // The checkpoint keeps the writes of the setup out of the measured rounds.
      await query('checkpoint')
      return { url, query }
    },
  }
}

/** Starts MariaDB, `delayMs` away. With 0, it has no relay. */
export async function mariadbAt(context: Context, delayMs: number): Promise<DatabaseServer> {
  const server = await owned(context, startMariadb({ settings: { innodb_buffer_pool_size: '256M', max_connections: 300 } }))
  const create = await distant(context, server, delayMs, (uri) => async (sql) => {
    const connection = await createConnection({ uri, multipleStatements: true })
    try {
      return (await connection.query(sql))[0] as Row[]
    } finally {
      await connection.end()
    }
  })
  return {
    server,
    async createDatabase(setupSql) {
      const { url, directUrl, query } = await create('collate utf8mb4_bin')
      if (setupSql === undefined) return { url, query }
      await query(setupSql)
      await migrate(mysql('bench', { url: directUrl }))
      return { url, query }
    },
  }
}

export function createStore(workload: Workload, environment: Environment, query: Query, readSums?: () => Promise<Row>): Store {
  const store: Store = {
    workload,
    environment,
    query,
    acknowledged: 0,
    async verify() {
      const sums = (await readSums?.()) ?? (await query(workload.verificationSql))[0]
      const { commands, ...differences } = sums ?? {}
      if (Number(commands) === store.acknowledged && Object.values(differences).every((difference) => Number(difference) === 0)) return
      throw new Error(`The database does not agree with the ${store.acknowledged} acknowledged commands: ${JSON.stringify(sums)}`)
    },
  }
  return store
}

export async function storeInPostgres(server: DatabaseServer, workload: Workload): Promise<Store> {
  const { url, query } = await server.createDatabase(workload.setupSql)
  return createStore(workload, { [workload.urlVariable ?? 'BENCH_URL']: url }, query)
}

export function storeInSqlite(context: Context, workload: Workload): Store {
  const directory = context.directory()
  const file = path.join(directory, 'shop.sqlite')
  writeFileSync(file, '', { mode: 0o600 })
  const withFile = <Result>(work: (database: InstanceType<typeof DatabaseSync>) => Result): Result => {
    const database = new DatabaseSync(file)
    try {
      return work(database)
    } finally {
      database.close()
    }
  }
  withFile((database) => database.exec(workload.setupSql))
  return createStore(workload, { BENCH_DATA: directory }, async (sql) => withFile((database) => database.prepare(sql).all() as Row[]))
}

/** Returns a contender that verifies the store after each turn. */
export const verified =
  (store: Store, contender: Contender): Contender =>
  async (turn) => {
    const sample = await contender(turn)
    await store.verify()
    return sample
  }

/** Polls until `sql` returns no rows. */
export async function untilEmpty({ signal }: Context, { query }: Store, sql: string): Promise<void> {
  while ((await query(sql)).length > 0) await sleep(20, undefined, { signal })
}
