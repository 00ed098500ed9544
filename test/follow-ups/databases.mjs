/**
 * The databases of the apps in this folder. DATABASES lists their URLs as JSON, with null for a SQLite file. The first
 * database is home. Every command records its step in all of them.
 */
import { randomUUID } from 'node:crypto'
import { table } from 'headrace'
import { sqlite } from 'headrace/sqlite'

// The key of `step` is random, so that a command that is applied twice leaves two rows.
const schema = `
  create table if not exists step (
    token varchar(60) not null primary key, id varchar(200) not null, kind varchar(60) not null, subject varchar(60) not null,
    place integer not null);
  create table if not exists seat (seat varchar(60) not null primary key, state varchar(60) not null, hold varchar(60))`

async function databaseOf(url, index) {
  const name = `db${index}`
  if (url === null) return sqlite(name, { schema })
  if (url.startsWith('postgres:')) return (await import('headrace/postgres')).postgres(name, { url, schema })
  return (await import('headrace/mysql')).mysql(name, { url, schema })
}

const databases = await Promise.all(JSON.parse(process.env.DATABASES).map(databaseOf))

export const [home] = databases

export const steps = Object.fromEntries(databases.map((database, index) => [`step${index}`, table(database, 'step')]))

export function recordStep({ id, position, tables }, kind, subject) {
  for (const name of Object.keys(steps)) tables[name].insert({ token: randomUUID(), id, kind, subject, place: position })
}

/** Calls the test's service with an idempotency key, and returns the body of the response. */
export async function callService({ id, attempt, signal }, subject, more = {}) {
  const body = JSON.stringify({ subject, attempt, pid: process.pid, ...more })
  const response = await fetch(process.env.SERVICE_URL, { method: 'POST', signal, headers: { 'idempotency-key': id }, body })
  if (!response.ok) throw new Error(`The service responded with ${response.status}.`)
  return response.json()
}
