/**
 * Starts one PostgreSQL server and one MariaDB server that all contenders share. Each contender gets its own databases.
 *
 * Both servers wait for the disk at every commit. Their files are in the temporary folder. If that folder is in memory,
 * set TMPDIR to a folder on a disk, or the results are meaningless.
 */
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { type Server, startMariadb, startPostgres } from '../../test/support/dev-servers/servers.ts'

export interface Urls {
  readonly stock: string
  readonly wallet: string
}

/** The number of rows in each `account` table. Each caller uses different rows, so that no transaction waits for another. */
export const accounts = 10_000

export const schema = `create table if not exists account (id integer primary key, balance bigint not null);
create table if not exists entry (id varchar(60) primary key, account integer not null, amount bigint not null);`

export interface Servers {
  /** Creates a database with filled tables on each server, and returns the URLs of these databases. */
  enter(name: string): Promise<Urls>
  leave(): Promise<void>
}

export function sharedServers(): Servers {
  let users = 0
  let running: Promise<readonly [Server, Server]> | null = null
  return {
    async enter(name) {
      users += 1
      running ??= Promise.all([startPostgres({ maxPreparedTransactions: 200, maxConnections: 300 }), startMariadb()])
      const [postgres, mariadb] = await running
      const urls = { stock: await newPostgres(postgres.url, name), wallet: await newMariadb(mariadb.url, name) }
      return urls
    },
    async leave() {
      users -= 1
      if (users > 0 || running === null) return
      const servers = await running
      running = null
      await Promise.all(servers.map((server) => server.stop()))
    },
  }
}

async function newPostgres(url: string, name: string): Promise<string> {
  const database = url.replace(/[^/]+$/, name)
  await withPostgres(url, `create database ${name}`)
  await withPostgres(database, `${schema} insert into account select number, 1000000 from generate_series(0, ${accounts - 1}) as number`)
  return database
}

async function withPostgres(url: string, text: string): Promise<void> {
  const client = new pg.Client({ connectionString: url })
  await client.connect()
  await client.query(text)
  await client.end()
}

async function newMariadb(url: string, name: string): Promise<string> {
  const connection = await createConnection({ uri: url, multipleStatements: true })
  const rows = Array.from({ length: accounts }, (_, id) => `(${id}, 1000000)`).join(', ')
  await connection.query(`create database ${name}; use ${name}; ${schema} insert into account values ${rows}`)
  await connection.end()
  return url.replace(/[^/]+$/, name)
}
