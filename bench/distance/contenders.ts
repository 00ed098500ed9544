/**
 * Starts the servers that the distance benchmark measures. Each server has its own database.
 *
 * After every measurement, the database must contain exactly the commands that were acknowledged, and its totals must
 * be consistent. Otherwise the benchmark fails.
 */
import { writeFileSync } from 'node:fs'
import path from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { postgres } from 'headrace/postgres'
import { endChild, forkChild, type Node, startNode } from '../embedded/child.ts'
import { type ContenderFactory, shared, type BenchContext } from '../harness.ts'
import { type Database, distantPostgres, withClient } from './postgres.ts'
import type { Workload } from './workloads.ts'
import { runWrk } from './wrk.ts'

export type Sums = Readonly<Record<string, unknown>>

interface Running {
  readonly url: string
  readSums(): Promise<Sums>
  close(): Promise<void>
}

/**
 * A function that creates a contender, which sends requests to the given route. All contenders that the same function
 * creates share one server. `alongside` runs during each measurement, until its signal aborts.
 */
export type Contenders = (
  route: string,
  connections: number,
  seconds: number,
  alongside?: (url: string, signal: AbortSignal) => Promise<void>,
) => ContenderFactory

export function contendersOf(workload: Pick<Workload, 'settings'>, start: (workplace: BenchContext) => Promise<Running>): Contenders {
  const server = shared(start)
  let acknowledged = 0
  return (route, connections, seconds, alongside) => async (workplace) => {
    const { url, readSums } = await server.enter(workplace)
    return {
      async run({ quick, signal }) {
        const load = { url, route, connections, seconds: quick ? 0.2 : seconds, settings: workload.settings, signal }
        const ended = new AbortController()
        const measuring = runWrk(load).finally(() => ended.abort())
        const [{ perSecond, committedPercent, committed, p50Ms, p99Ms }] = await Promise.all([measuring, alongside?.(url, ended.signal)])
        acknowledged += committed
        verify(await readSums(), acknowledged)
        return { value: perSecond, committedPercent, p50Ms, p99Ms }
      },
      close: () => server.leave(),
    }
  }
}

export function verify(sums: Sums, acknowledged: number): void {
  const { commands, ...differences } = sums
  if (Number(commands) === acknowledged && Object.values(differences).every((difference) => Number(difference) === 0)) return
  throw new Error(`The database does not agree with the ${acknowledged} acknowledged commands: ${JSON.stringify(sums)}`)
}

/** Starts a server that uses the given database. */
export type StartServer = (databaseUrl: string, directory: string) => Promise<Pick<Node, 'child' | 'url'>>

export interface RunningOnPostgres extends Running, Pick<Database, 'directUrl'> {}

/** Creates a database on the shared PostgreSQL server, and starts a server that reaches the database through the relay. */
export async function openOnPostgres(
  { setupSql, verificationSql }: Pick<Workload, 'setupSql' | 'verificationSql'>,
  start: StartServer,
  workplace: BenchContext,
): Promise<RunningOnPostgres> {
  const server = await distantPostgres.enter(workplace)
  try {
    const { directUrl, relayedUrl } = await server.createDatabase(setupSql)
    const { child, url } = await start(relayedUrl, workplace.directory)
    return {
      url,
      directUrl,
      readSums: () => withClient(directUrl, async (client) => (await client.query(verificationSql)).rows[0]),
      async close() {
        await endChild(child)
        await distantPostgres.leave()
      },
    }
  } catch (error) {
    await distantPostgres.leave()
    throw error
  }
}

/** Runs an app under `headrace start`. The app finds the URL of its database in BENCH_URL. */
export function startHeadrace(app: URL, environment: Readonly<Record<string, string>> = {}): StartServer {
  return async (databaseUrl, directory) => {
    const connection = await postgres('bench', { url: databaseUrl }).connect()
    await connection.migrate()
    await connection.close()
    return startNode(directory, { ...environment, BENCH_URL: databaseUrl }, app)
  }
}

export function headraceOnPostgres(workload: Workload): Contenders {
  return contendersOf(workload, (workplace) => openOnPostgres(workload, startHeadrace(workload.app), workplace))
}

export const startPool: StartServer = async (databaseUrl) => {
  const { child, message } = await forkChild<{ url: string }>('../distance/pool.ts', [databaseUrl])
  return { child, url: message.url }
}

export function poolOnPostgres(workload: Workload): Contenders {
  return contendersOf(workload, (workplace) => openOnPostgres(workload, startPool, workplace))
}

export function ceilingOnPostgres(workload: Workload, mode: 'serial' | 'ahead'): Contenders {
  const start: StartServer = async (databaseUrl) => {
    const { child, message } = await forkChild<{ url: string }>('../distance/ceiling/server.ts', [databaseUrl, mode])
    return { child, url: message.url }
  }
  return contendersOf(workload, (workplace) => openOnPostgres(workload, start, workplace))
}

/** Starts a new node in each round, and divides its rate in the first second by its rate after ten more seconds of load. */
export function newNodeOnPostgres(workload: Workload, route: string, connections: number): ContenderFactory {
  return async (workplace) => {
    await distantPostgres.enter(workplace)
    return {
      async run({ quick, signal }) {
        const { url, readSums, close } = await openOnPostgres(workload, startHeadrace(workload.app), workplace)
        try {
          const load = { url, route, connections, settings: workload.settings, signal }
          const first = await runWrk({ ...load, warmUpSeconds: 0, seconds: 1 })
          const steady = await runWrk({ ...load, warmUpSeconds: quick ? 0 : 10, seconds: quick ? 0.2 : 2 })
          verify(await readSums(), first.committed + steady.committed)
          return { value: first.perSecond / steady.perSecond, first: first.perSecond, steady: steady.perSecond }
        } finally {
          await close()
        }
      },
      close: () => distantPostgres.leave(),
    }
  }
}

export function withSqlite<Result>(file: string, work: (database: InstanceType<typeof DatabaseSync>) => Result): Result {
  const database = new DatabaseSync(file)
  try {
    return work(database)
  } finally {
    database.close()
  }
}

export function headraceOnSqlite(workload: Workload): Contenders {
  return contendersOf(workload, async ({ directory }) => {
    const file = path.join(directory, 'shop.sqlite')
    writeFileSync(file, '', { mode: 0o600 })
    withSqlite(file, (database) => database.exec(workload.setupSql))
    const { child, url } = await startNode(directory, {}, workload.app)
    return {
      url,
      readSums: async () => withSqlite(file, (database) => database.prepare(workload.verificationSql).get() as Sums),
      close: () => endChild(child),
    }
  })
}
