/** Starts a private PostgreSQL server with default durability, behind a TCP relay that adds a millisecond to each round trip. */
import { execFile } from 'node:child_process'
import path from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import pg from 'pg'
import { type Server, startPostgres } from '../../src/dev-servers/test-support/servers.ts'
import { startServer } from '../../src/dev-servers/server-process.ts'
import { type ContenderFactory, shared, timedInLanes } from '../harness.ts'

/**
 * The delay that the TCP relay adds in each direction. Waking up the relay twice takes another 0.1 to 0.3 ms, so a
 * round trip is delayed by about a millisecond in total.
 */
const oneWayDelayUs = 400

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

/** Starts a relay that adds a millisecond to each round trip to `target`. */
export function startRelay(target: Server): Promise<Server> {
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
async function roundTripMs(url: string): Promise<number> {
  const { p50Ms } = await withClient(url, (client) => timedInLanes(300, 1, () => client.query('select 1')))
  return p50Ms as number
}

/** The PostgreSQL server and its delaying relay, which all contenders of a comparison share. Each measured program has its own database. */
export const distantPostgres = shared(async () => {
  const server = await startPostgres({ args: ['-c', 'shared_buffers=512MB', '-c', 'max_wal_size=4GB'] })
  const relay = await startRelay(server).catch(async (error: unknown) => {
    await server.stop()
    throw error
  })
  let databases = 0
  return {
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
})

export function roundTrip(url: keyof Database): ContenderFactory {
  return async (workplace) => {
    const server = await distantPostgres.enter(workplace)
    const database = await server.createDatabase('')
    return { run: () => roundTripMs(database[url]), close: () => distantPostgres.leave() }
  }
}
