/** Starts a private PostgreSQL server with default durability, behind a TCP relay that adds a millisecond to each round trip. */
import { execFile } from 'node:child_process'
import path from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import pg from 'pg'
import { type Server, startPostgres } from '../../test/support/dev-servers/servers.ts'
import { startServer } from '../../src/tools/dev-servers/server-process.ts'
import { type ContenderFactory, shared, timedInLanes } from '../harness.ts'

/** The time that the relay takes to wake up twice in a round trip, in microseconds. It varies between 100 and 300. */
const wakeUpUs = 200

export interface Database {
  /** The database URL that goes through the delaying relay. The measured servers use this URL. */
  readonly relayedUrl: string
  /** The database URL that bypasses the delaying relay. It is used to set up and verify the data. */
  readonly directUrl: string
}

async function compileRelay(directory: string): Promise<void> {
  const source = fileURLToPath(new URL('./relay.c', import.meta.url))
  await promisify(execFile)('cc', ['-O2', '-o', path.join(directory, 'relay'), source]).catch((error: Error) => {
    throw new Error(`The relay could not be compiled. It needs Linux 5.11 and glibc 2.35, or newer versions.\n${error.message}`)
  })
}

/** Starts a relay that adds `delayMs` to each round trip to `target`. */
export function startRelay(target: Server, delayMs = 1): Promise<Server> {
  const oneWayDelayUs = (delayMs * 1_000 - wakeUpUs) / 2
  return startServer({
    name: 'relay',
    stopSignal: 'SIGTERM',
    readyLine: /The relay is listening/,
    prepare: compileRelay,
    command: (directory, port) => ({ program: path.join(directory, 'relay'), args: [port, target.port, oneWayDelayUs].map(String) }),
    url: (port) => target.url.replace(`:${target.port}/`, `:${port}/`),
  })
}

export async function withClient<Result>(url: string, work: (client: pg.Client) => Promise<Result>): Promise<Result> {
  const client = new pg.Client(url)
  await client.connect()
  try {
    return await work(client)
  } finally {
    await client.end()
  }
}

/** Returns the median duration of `select 1`, in milliseconds. */
export async function roundTripMs(url: string): Promise<number> {
  const { p50Ms } = await withClient(url, (client) => timedInLanes(300, 1, () => client.query('select 1')))
  return p50Ms as number
}

/** Starts a PostgreSQL server and its delaying relay. Each measured program has its own database. */
export async function startDistantPostgres(delayMs = 1, maxConnections = 100) {
  const server = await startPostgres({ maxConnections, args: ['-c', 'shared_buffers=512MB', '-c', 'max_wal_size=4GB'] })
  const relay = await startRelay(server, delayMs).catch(async (error: unknown) => {
    await server.stop()
    throw error
  })
  let databases = 0
  return {
    pid: server.pid,
    async createDatabase(setupSql: string): Promise<Database> {
      const name = `bench_${databases++}`
      const [directUrl, relayedUrl] = [server.url.replace(/[^/]+$/, name), relay.url.replace(/[^/]+$/, name)]
      await withClient(server.url, (client) => client.query(`create database ${name}`))
      await withClient(directUrl, async (client) => {
        await client.query(setupSql)
        // Analyse only tables that have rows. With statistics for an empty table, PostgreSQL would cache plans that scan the
        // whole table while it grows.
        const filled = await client.query('select relname from pg_stat_user_tables where pg_relation_size(relid) > 0')
        for (const { relname } of filled.rows) await client.query(`vacuum analyze ${relname}`)
        // The checkpoint keeps the writes of the setup out of the measured rounds.
        await client.query('checkpoint')
      })
      return { directUrl, relayedUrl }
    },
    async close() {
      await relay.stop()
      await server.stop()
    },
  }
}

/** The server that all contenders of a comparison share, a millisecond away. */
export const distantPostgres = shared(() => startDistantPostgres())

export function roundTrip(url: keyof Database): ContenderFactory {
  return async (workplace) => {
    const server = await distantPostgres.enter(workplace)
    const database = await server.createDatabase('')
    return { run: () => roundTripMs(database[url]), close: () => distantPostgres.leave() }
  }
}
