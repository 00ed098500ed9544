/**
 * Helpers for the crash tests on database servers. They create new databases for each scenario, and check for leftover
 * transaction state afterwards. The databases are read with each engine's own client. Headrace is used only to create
 * the tables.
 */
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import type { ParticipantHandle } from '../../src/databases/participant-contract.ts'
import { mysql } from '../../src/entries/mysql.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { deploymentOf } from '../../src/home/servers/recovery.ts'
import { type Server, serverMissing, startMariadb, startPostgres } from '../support/dev-servers/servers.ts'
import { parseGid } from '../../src/components/transaction/coordinator/global-transaction-id.ts'
import { type DatabaseName, databaseNames, type Places, world } from './world.ts'

export interface Mark {
  readonly home: string
  readonly epoch: number
  readonly batch: number
}

export type Engine = 'postgres' | 'mariadb'

/**
 * Maps each database to the engine of its server. Databases that are not listed are SQLite files. If `shared` is true,
 * all databases of one engine are the same physical database.
 */
export interface DatabaseSet {
  readonly of: Readonly<Partial<Record<DatabaseName, Engine>>>
  readonly shared?: boolean
}

export type Servers = Readonly<Record<Engine, Server>>

export const serversMissing = serverMissing('postgres') ?? serverMissing('mariadb')

/** The connection limit of each server, high enough for many concurrent scenarios. */
const connectionsMax = 400
const preparedMax = 200

export async function startServers(): Promise<Servers> {
  const [one, other] = await Promise.all([
    startPostgres({ maxConnections: connectionsMax, maxPreparedTransactions: preparedMax }),
    startMariadb({ settings: { max_connections: connectionsMax } }),
  ])
  return { postgres: one, mariadb: other }
}

export async function stopServers(servers: Servers | undefined): Promise<void> {
  await Promise.all(Object.values(servers ?? {}).map((server: Server) => server.stop()))
}

/** The connection timeout of the tests' own database clients, in milliseconds. */
const connectMsMax = 20_000

/** Runs one statement with the engine's own client, and returns the rows. */
export async function readServer<Row>(url: string, sql: string): Promise<Row[]> {
  if (url.startsWith('postgres:')) {
    const client = new pg.Client({ connectionString: url, connectionTimeoutMillis: connectMsMax })
    // Ignore connection errors, because a test may kill the server while this client is connected.
    client.on('error', () => undefined)
    await client.connect()
    try {
      return (await client.query(sql)).rows as Row[]
    } finally {
      await client.end()
    }
  }
  const client = await createConnection({ uri: url, connectTimeout: connectMsMax })
  client.on('error', () => undefined)
  try {
    return (await client.query(sql))[0] as Row[]
  } finally {
    client.destroy()
  }
}

let number = 0

/** Creates new databases with their tables and initial rows, and returns their URLs. */
export async function newPlaces(servers: Partial<Servers>, { of, shared = false }: DatabaseSet): Promise<Places> {
  const story = `story_${process.pid}_${number++}`
  const places: Partial<Record<DatabaseName, string>> = {}
  const made = new Set<string>()
  for (const [name, engine] of Object.entries(of) as [DatabaseName, Engine][]) {
    const { url } = servers[engine] as Server
    const database = shared ? story : `${story}_${name}`
    places[name] = url.replace(/[^/]+$/, database)
    if (!made.has(places[name])) await readServer(url, `create database ${database}${engine === 'mariadb' ? ' character set utf8mb4' : ''}`)
    made.add(places[name])
    const participant = await handleOf(name, places[name], true).connect()
    try {
      await participant.migrate()
    } finally {
      await participant.close()
    }
  }
  return places
}

/** Returns a database handle like the one in `child.mjs`. If `make` is true, the handle includes the schema that creates the tables. */
function handleOf(name: DatabaseName, url: string, make: boolean): ParticipantHandle {
  const engine: Engine = url.startsWith('postgres:') ? 'postgres' : 'mariadb'
  const options = { url, ...(make ? { schema: schemas[name][engine] } : {}) }
  return engine === 'postgres' ? postgres(name, options) : mysql(name, options)
}

const text = 'varchar(60) collate utf8mb4_bin'
const rowsOf = (table: string, names: readonly string[], value: number): string =>
  `insert into ${table} values ${names.map((name) => `('${name}', ${value})`).join(', ')};`

/** The same tables as in `child.mjs`, in the SQL dialect of each engine. */
const schemas: Readonly<Record<DatabaseName, Readonly<Record<Engine, string>>>> = {
  stock: {
    postgres: `
      create table stock (sku text primary key, units integer not null);
      create table movement (sku text primary key, units integer not null);
      ${rowsOf('stock', world.skus, world.unitsPerSku)} ${rowsOf('movement', world.skus, 0)}
      create function moved() returns trigger language plpgsql as $moved$
        begin
          update movement set units = units + old.units - new.units where sku = new.sku;
          return new;
        end $moved$;
      create trigger moved after update of units on stock for each row execute function moved();`,
    mariadb: `
      create table stock (sku ${text} primary key, units integer not null);
      create table movement (sku ${text} primary key, units integer not null);
      ${rowsOf('stock', world.skus, world.unitsPerSku)} ${rowsOf('movement', world.skus, 0)}
      create trigger moved after update on stock for each row
        update movement set units = units + old.units - new.units where sku = new.sku;`,
  },
  orders: {
    postgres: `create table effect (
      seq integer generated always as identity primary key, position integer not null, id text not null, command text not null, key text not null,
      sender text not null, number integer not null, sku text, buyer text not null, units integer not null, money integer not null);`,
    mariadb: `create table effect (
      seq integer auto_increment primary key, position integer not null, id ${text} not null, command ${text} not null, \`key\` ${text} not null,
      sender ${text} not null, number integer not null, sku ${text}, buyer ${text} not null, units integer not null, money integer not null);`,
  },
  wallet: {
    postgres: `create table wallet (buyer text primary key, balance integer not null); ${rowsOf('wallet', world.buyers, world.balancePerBuyer)}`,
    mariadb: `create table wallet (buyer ${text} primary key, balance integer not null); ${rowsOf('wallet', world.buyers, world.balancePerBuyer)}`,
  },
}

/**
 * Returns the ids of the prepared transactions of one deployment, or of all deployments. The scope is one database on
 * PostgreSQL, and the whole server on MariaDB.
 */
export async function preparedIn(url: string, deployment?: string): Promise<string[]> {
  const rows = url.startsWith('postgres:')
    ? await readServer<{ gid: string }>(url, 'select gid from pg_prepared_xacts where database = current_database()')
    : (await readServer<{ data: string; gtrid_length: number }>(url, 'xa recover')).map(({ data, gtrid_length }) => ({
        gid: String(data).slice(0, Number(gtrid_length)),
      }))
  return rows.map(({ gid }) => gid).filter((gid) => deployment === undefined || gid.startsWith(`${deployment}_`))
}

/** The number of branch markers that a process may leave behind if it dies while deleting them. This is the size of one delete call. */
const leftPerDeath = 500

/**
 * Returns the rows without one row of the given kind per database. That row is expected to remain, because the next
 * startup uses it to verify that no batch was lost.
 */
function withoutOneRowEach<Row extends { readonly gid: string }>(kind: string, rows: readonly Row[]): Row[] {
  const ofKind = rows.filter(({ gid }) => gid.startsWith(`${kind}_`))
  const allowed = [...new Map(ofKind.map((row) => [row.gid.replace(/[^_]+$/, ''), row])).values()]
  return rows.filter((row) => !allowed.includes(row))
}

/**
 * Reports leftover transaction state after a graceful shutdown. No transaction may be in doubt, and the markers and
 * decisions of finished transactions must have been deleted.
 */
export async function leftOnServers(
  places: Places,
  mark: Mark | null,
  decisions: readonly { readonly gid: string; readonly verdict: string }[],
): Promise<string[]> {
  const urls = [...new Set(databaseNames.flatMap((name) => places[name] ?? []))]
  if (urls.length === 0) return []
  const found: string[] = []
  const broken = (what: string): void => void found.push(`8 in doubt ends by itself: ${what}`)
  if (mark === null) return ['8 in doubt ends by itself: home has no mark']
  const { epoch } = mark
  const deployment = deploymentOf(mark.home)
  for (const url of urls) {
    const where = new URL(url).pathname.slice(1)
    for (const gid of await preparedIn(url, deployment)) broken(`${gid} is still prepared in ${where}`)
    const markers = await readServer<{ gid: string }>(url, `select gid from ${ownTable(url, 'branch')}`)
    const ofLast = markers.filter(({ gid }) => parseGid(gid)?.epoch === epoch)
    if (ofLast.length > 0) broken(`${where} keeps ${ofLast.length} markers of the process that stopped gently: ${ofLast[0]?.gid}`)
    const deaths = new Set(markers.map(({ gid }) => parseGid(gid)?.epoch)).size
    if (markers.length > leftPerDeath * deaths) broken(`${where} keeps ${markers.length} markers of ${deaths} processes`)
    const decided = await readServer<{ gid: string }>(url, `select gid from ${ownTable(url, 'decision')}`)
    for (const { gid } of withoutOneRowEach('watermark', decided))
      if (!gid.startsWith('claim_')) broken(`${where} has a decision, though home decides: ${gid}`)
    const partitions = await readServer<{ epoch: number | string }>(
      url,
      // In MySQL, each database handle has separate epoch rows, under the deployment's name plus a suffix.
      `select epoch from ${ownTable(url, 'epoch')} where deployment = '${deployment}' or deployment like '${deployment}/%'`,
    )
    for (const each of partitions)
      if (Number(each.epoch) !== epoch) found.push(`4 only the owner commits: ${where} is under epoch ${each.epoch}, home under ${epoch}`)
    if (partitions.length === 0) found.push(`4 only the owner commits: ${where} knows no epoch`)
  }
  for (const { gid, verdict } of withoutOneRowEach('note', decisions)) broken(`home still keeps the decision to ${verdict} ${gid}`)
  return found
}

/**
 * Returns the name of one of Headrace's own tables. On PostgreSQL, the name includes the schema in which the migration
 * creates the table.
 */
export const ownTable = (url: string, name: string): string => `${url.startsWith('postgres:') ? 'headrace.' : ''}headrace_${name}`
