/**
 * Private servers for the queue benchmark. A server starts when the first contender calls `enter`, and stops when the
 * last contender calls `leave`.
 */
import pg from 'pg'
import { startPostgres, startRabbitmq, startRedis } from '../../test/support/dev-servers/servers.ts'

export interface Shared {
  /** Starts the server if it is not running yet, and returns its URL. */
  enter(): Promise<string>
  leave(): Promise<void>
}

function shared(start: () => Promise<{ readonly url: string; stop(): Promise<void> }>): Shared {
  let users = 0
  let running: ReturnType<typeof start> | null = null
  return {
    async enter() {
      users += 1
      running ??= start()
      return (await running).url
    },
    async leave() {
      users -= 1
      if (users > 0 || running === null) return
      const server = await running
      running = null
      await server.stop()
    },
  }
}

export const rabbitmq = (): Shared => shared(() => startRabbitmq())
/** A Redis server with the highest durability setting, which syncs every write to disk. */
export const syncedRedis = (): Shared => shared(() => startRedis({ appendfsync: 'always' }))
export const postgresql = (): Shared =>
  shared(() => startPostgres({ args: ['-c', 'max_connections=400', '-c', 'shared_buffers=128MB', '-c', 'max_wal_size=4GB'] }))

let databases = 0

/** Creates a new database on the server and returns its URL, so that the rows of one contender do not affect another contender. */
export async function newDatabase(url: string): Promise<string> {
  const name = `bench_${databases++}`
  const admin = new pg.Client({ connectionString: url })
  await admin.connect()
  await admin.query(`create database ${name}`)
  await admin.end()
  return url.replace(/[^/]+$/, name)
}

/**
 * Returns the URL of the same database with `synchronous_commit` off, for the consumers of other libraries. This makes
 * the comparison fair, because Headrace's acknowledgements do not wait for the disk either. If a crash loses an
 * acknowledgement, the message is delivered again.
 */
export const withoutSync = (url: string): string => `${url}?options=-c%20synchronous_commit%3Doff`
