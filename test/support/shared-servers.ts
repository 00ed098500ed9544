/**
 * A place of its own for a test on a server that all tests of the run share. A
 * test that stops, restarts or configures a server starts one of its own
 * instead: see `src/dev-servers`.
 */
import pg from 'pg'
import { inject } from 'vitest'

/**
 * The url of an empty database of the caller alone. On MariaDB the ids of XA
 * transactions are those of the whole server: a deployment needs a name that no
 * other test has.
 */
export const newDatabase = (kind: 'postgres' | 'mariadb'): Promise<string> => requestUrl(kind)

/** As `newDatabase('postgres')`, with an encoding other than UTF8. */
export async function newDatabaseIn(encoding: string): Promise<string> {
  const url = new URL(await newDatabase('postgres'))
  const client = new pg.Client(url.href)
  await client.connect()
  url.pathname += '_encoded'
  await client.query(`create database ${url.pathname.slice(1)} encoding '${encoding}' locale 'C' template template0`)
  await client.end()
  return url.href
}

/** The url of an empty virtual host of the caller alone, on RabbitMQ. */
export const newVirtualHost = (): Promise<string> => requestUrl('rabbitmq')

/** Makes a role of PostgreSQL that must give its password. Roles are those of the whole server: take a name that no other test has. */
export const roleWithPassword = (name: string, password: string): string =>
  `create role ${name} login password '${password}' in role asks_password`

async function requestUrl(kind: string): Promise<string> {
  const response = await fetch(`${inject('sharedServers')}/${kind}`)
  const body = await response.text()
  if (!response.ok) throw new Error(body)
  return body
}
