/**
 * Sets up the three databases of the flash sale demo. Each database is a SQLite file in the data directory, or is on a
 * server. A server is either specified by URL or started by the demo.
 *
 *   --databases postgres,mariadb    puts stock and orders in the first database, and wallets in the last
 *
 * Several nodes have their home in the first PostgreSQL database. A single node keeps the app's default home.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { pause } from '../../../std/async/backoff.ts'
import { programMissing } from '../../dev-servers/binaries.ts'
import { startMariadb } from '../../dev-servers/mariadb.ts'
import { startPostgres } from '../../dev-servers/postgres.ts'
import type { Server } from '../../dev-servers/server-process.ts'
import { connectionsFor } from '../../../home/node-connections.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import { mainFile } from '../../../process/package-info.ts'
import { type ReadRows, querySqliteFile, queryServer, type SaleDatabase } from './read-sale-state.ts'
import type { Killable } from './node-killer.ts'

export interface DatabaseSetup {
  /** The environment variables that pass the database URLs, the name of home and the number of partitions to a node. */
  readonly environment: Readonly<Record<string, string>>
  /** Describes where the databases are, in one line for each location. */
  readonly locations: readonly string[]
  /** The database servers that the demo started, and is therefore allowed to kill. */
  readonly servers: readonly Killable[]
  readonly read: ReadRows
  /** Waits a limited time for prepared transactions to end, and counts the rest. Returns null if no database is on a server. */
  countInDoubt(): Promise<number | null>
  close(): Promise<void>
}

interface SetupOptions {
  readonly app: string
  readonly dataDir: string
  readonly nodes: number
  readonly partitions: number
}

const inDoubtTimeoutMs = 5_000
const inDoubtPollMs = 100
const databasesMax = 3

/** `url` is null for a SQLite file. `server` is set only if the demo started the server. */
interface DatabaseLocation {
  readonly name: string
  readonly url: string | null
  readonly server: Server | null
}

const parseNames = (spec: string | undefined): string[] => (spec ?? 'sqlite').split(',').map((name) => name.trim())

const isServerKind = (name: string): name is 'postgres' | 'mariadb' => name === 'postgres' || name === 'mariadb'

export function startsServers(spec: string | undefined): boolean {
  return parseNames(spec).some(isServerKind)
}

/** Several nodes need all databases on servers, and one in PostgreSQL that can be home. */
export function allowsSeveralNodes(spec: string | undefined): boolean {
  const names = parseNames(spec)
  return !names.includes('sqlite') && names.some((name) => /^postgres(ql:\/\/|:\/\/|$)/.test(name))
}

/** Partitions need a single PostgreSQL database. */
export function allowsPartitions(spec: string): boolean {
  return parseNames(spec).length === 1 && allowsSeveralNodes(spec)
}

/** `spec` lists 'sqlite', 'postgres', 'mariadb' or URLs, with commas. Throws 'usage', 'data-not-empty' or 'server-missing'. */
export async function setUpDatabases(spec: string | undefined, { app, dataDir, nodes, partitions }: SetupOptions): Promise<DatabaseSetup> {
  const names = parseNames(spec)
  if (names.length > databasesMax) throw usageError(`The sale has three databases, but --databases lists ${names.length}.`)
  const opened: DatabaseLocation[] = []
  const close = async (): Promise<void> => {
    await Promise.all(opened.map(async ({ server }) => server?.stop()))
  }
  try {
    for (const name of names) opened.push(await openLocation(name, partitions))
    const first = opened[0] as DatabaseLocation
    const last = opened.at(-1) as DatabaseLocation
    const byRole: Record<SaleDatabase, DatabaseLocation> = {
      stock: first,
      orders: opened.length === databasesMax ? (opened[1] as DatabaseLocation) : first,
      wallet: last,
    }
    const read: ReadRows = async (database, text) => {
      const { url } = byRole[database]
      return url === null ? querySqliteFile(dataDir, database, text) : queryServer(url, text)
    }
    const roles = Object.entries(byRole) as [SaleDatabase, DatabaseLocation][]
    const home = nodes > 1 ? roles.find(([, { url }]) => url?.startsWith('postgres'))?.[0] : undefined
    const environment = {
      ...Object.fromEntries(roles.map(([role, { url }]) => [`${role.toUpperCase()}_URL`, url ?? ''])),
      HOME_DATABASE: home ?? '',
      SALE_PARTITIONS: String(partitions),
    }
    const remote = roles.filter(([, { url }]) => url !== null)
    for (const [role, { url, server }] of remote) if (server === null) await requireEmptyDatabase(role, url as string)
    if (remote.length > 0) await migrate(app, environment)
    return {
      environment,
      locations: remote.length === 0 ? [`SQLite files in ${dataDir}`] : describeLocations(roles),
      servers: opened.flatMap(({ server }) => (server === null ? [] : [asKillable(server)])),
      read,
      countInDoubt: async () =>
        remote.length === 0 ? null : waitForInDoubtCount([...new Set(remote.map(([, { url }]) => url as string))]),
      close,
    }
  } catch (error) {
    await close()
    throw error
  }
}

async function openLocation(name: string, partitions: number): Promise<DatabaseLocation> {
  if (name === 'sqlite') return { name, url: null, server: null }
  if (/^(postgres|postgresql|mysql|mariadb):\/\//.test(name)) {
    const url = name.replace(/^mariadb:/, 'mysql:')
    return { name: new URL(url).host, url, server: null }
  }
  if (!isServerKind(name))
    throw usageError(
      // The message omits the value, because it may be a URL with a password.
      '--databases has an unknown value.',
      'Specify sqlite, postgres, mariadb or a URL: postgres://… or mysql://…',
    )
  const missing = programMissing(name)
  if (missing !== null)
    throw new CliError(exitCodes.unavailable, 'server-missing', missing, 'Or give the url of a server: --databases postgres://…')
  const server = await (name === 'postgres'
    ? startPostgres({ maxConnections: 100 + connectionsFor(partitions - 1, 0, 0) })
    : startMariadb())
  return { name, url: server.url, server }
}

function describeLocations(roles: readonly (readonly [SaleDatabase, DatabaseLocation])[]): string[] {
  const byLocation = new Map<DatabaseLocation, SaleDatabase[]>()
  for (const [role, location] of roles) byLocation.set(location, [...(byLocation.get(location) ?? []), role])
  return [...byLocation].map(
    ([{ name, server }, locationRoles]) => `${locationRoles.join(' and ')} in ${name}${server === null ? '' : ` (port ${server.port})`}`,
  )
}

/** The demo's final checks assume that it started without data. */
async function requireEmptyDatabase(role: SaleDatabase, url: string): Promise<void> {
  const [row] = await queryServer<{ n: number }>(
    url,
    `select count(*) as n from information_schema.tables where table_name = '${role}' and table_schema = ${url.startsWith('postgres') ? 'current_schema()' : 'database()'}`,
  )
  if ((row?.n ?? 0) > 0)
    throw new CliError(
      exitCodes.usage,
      'data-not-empty',
      `The table '${role}' already exists, but the sale must start without data.`,
      'Use an empty database.',
    )
}

/** Runs `headrace migrate` in a child process, as a user would. */
async function migrate(app: string, environment: Readonly<Record<string, string>>): Promise<void> {
  const child = spawn(process.execPath, [mainFile(), 'migrate', app], {
    env: { ...process.env, ...environment },
    stdio: ['ignore', 'pipe', 'pipe'],
  })
  let output = ''
  for (const stream of [child.stdout, child.stderr]) {
    stream.on('data', (text: Buffer) => {
      output += text.toString()
    })
  }
  const [code] = (await once(child, 'close')) as [number | null]
  if (code !== 0) throw new CliError(exitCodes.unavailable, 'migrate-failed', `headrace migrate exited with code ${code}:\n${output}`)
}

export function asKillable(server: Server): Killable {
  return {
    kill: () => server.kill(),
    async start() {
      const startedAt = performance.now()
      await server.restart()
      return performance.now() - startedAt
    },
  }
}

async function waitForInDoubtCount(urls: readonly string[]): Promise<number> {
  const deadline = performance.now() + inDoubtTimeoutMs
  for (;;) {
    const counts = await Promise.all(
      urls.map(async (url) =>
        url.startsWith('postgres')
          ? (await queryServer<{ n: number }>(url, 'select count(*) as n from pg_prepared_xacts where database = current_database()'))[0]?.n
          : (await queryServer<object>(url, 'xa recover')).length,
      ),
    )
    const sum = counts.reduce<number>((total, each) => total + (each ?? 0), 0)
    if (sum === 0 || performance.now() >= deadline) return sum
    await pause(inDoubtPollMs)
  }
}
