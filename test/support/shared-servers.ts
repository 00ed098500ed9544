/**
 * Provides a test with a private database or virtual host on a server that all tests of the run share. A test that
 * stops, restarts or reconfigures a server must start a separate server instead: see `src/dev-servers`.
 */
import pg from 'pg'
import { inject } from 'vitest'

/**
 * Returns the URL of an empty database that only the caller uses. On MariaDB, XA transaction ids are global to the
 * server, so each test must use a unique deployment name.
 */
export const newDatabase = (kind: 'postgres' | 'mariadb'): Promise<string> => request(kind)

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

const virtualHosts: string[] = []

/** Returns the URL of an empty RabbitMQ virtual host that only the caller uses. It is deleted at the end of the test file. */
export async function newVirtualHost(): Promise<string> {
  const url = await request('rabbitmq')
  virtualHosts.push(new URL(url).pathname.slice(1))
  return url
}

/** Deletes the virtual hosts that this process has requested. Idle quorum queues would use CPU time for the rest of the run. */
export async function deleteVirtualHosts(): Promise<void> {
  for (const name of virtualHosts.splice(0)) await request(name, 'DELETE')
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
