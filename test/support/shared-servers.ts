/**
 * Provides a test with a private database or virtual host on a server that all tests of the run share. A test that
 * stops, restarts or reconfigures a server must start a separate server instead: see `src/tools/dev-servers`.
 */
import pg from 'pg'
import { inject } from 'vitest'

/**
 * Returns the URL of an empty database that only the caller uses. On MariaDB, XA transaction ids are global to the
 * server, so each test must use a unique deployment name.
 */
export const newDatabase = (kind: 'postgres' | 'mariadb'): Promise<string> => (kind === 'postgres' ? borrow(kind) : request(kind))

/** Like `newDatabase('postgres')`, but the database has the given encoding instead of UTF8. */
export async function newDatabaseIn(encoding: string): Promise<string> {
  const url = new URL(await newDatabase('postgres'))
  const client = new pg.Client(url.href)
  await client.connect()
  url.pathname += '_encoded'
  await client.query(`create database ${url.pathname.slice(1)} encoding '${encoding}' locale 'C' template template0`)
  await client.end()
  return url.href
}

/** Returns the URL of an empty RabbitMQ virtual host that only the caller uses. */
export const newVirtualHost = (): Promise<string> => borrow('rabbitmq')

/** The PostgreSQL databases and the virtual hosts of the current test file, as `kind/name`. */
const borrowed: string[] = []

async function borrow(kind: 'postgres' | 'rabbitmq'): Promise<string> {
  const url = await request(kind)
  borrowed.push(kind + new URL(url).pathname)
  return url
}

/**
 * Deletes the PostgreSQL databases and the virtual hosts of a finished test file. Otherwise each database would keep 8 MB
 * of memory, and idle quorum queues would use CPU time, for the rest of the run.
 */
export async function deleteBorrowed(): Promise<void> {
  for (const path of borrowed.splice(0)) await request(path, 'DELETE')
}

/** Returns the port of the shared Kafka broker. Each test must use its own names for topics, groups and clients. */
export const sharedKafkaPort = async (): Promise<number> => Number(new URL(await request('kafka')).port)

/**
 * Returns the SQL that creates a PostgreSQL role that must log in with a password. Roles are global to the server, so
 * choose a name that no other test uses.
 */
export const roleWithPassword = (name: string, password: string): string =>
  `create role ${name} login password '${password}' in role asks_password`

async function request(path: string, method = 'GET'): Promise<string> {
  if (inject('sharedServers') === undefined) throw new Error('`npm test` has no servers. Name this file *.ci.test.ts.')
  // A test that blocks the event loop for seconds would not notice that the server has closed an idle connection.
  const response = await fetch(`${inject('sharedServers')}/${path}`, { method, headers: { connection: 'close' } })
  const body = await response.text()
  if (!response.ok) throw new Error(body)
  return body
}
