/** Starts the servers of the spike benchmark, each with its own database, and checks the database after each turn. */
import { randomUUID } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import path from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { type Sums, startHeadrace, startPool, verify, withSqlite } from '../distance/contenders.ts'
import { distantPostgres } from '../distance/postgres.ts'
import { shop as workload } from '../distance/workloads.ts'
import { endChild, type Node, startNode } from '../embedded/child.ts'
import { type BenchContext, type ContenderFactory, type Round, type Sample, shared } from '../harness.ts'
import type { Checkout } from './buyer.ts'
import { whileResending } from './loads.ts'

export type ServerKind = 'postgres' | 'sqlite' | 'pool'
type Environment = Readonly<Record<string, string>>

export interface Shop extends Checkout {
  readonly url: string
  readonly pid: number
  /** Reads one row directly from the database, so that the read does not depend on the measured server. */
  readRow(sql: string): Promise<Sums>
}

export type Measure = (shop: Shop, round: Round) => Promise<Sample | number>

export const adminToken = randomUUID()
const app = new URL('./app.ts', import.meta.url)
const { setupSql, verificationSql } = workload(1)

interface Database extends Pick<Shop, 'readRow'> {
  start(environment: Environment): Promise<Pick<Node, 'child' | 'url'>>
  close(): Promise<void>
}

async function openDatabase(kind: ServerKind, context: BenchContext): Promise<Database> {
  if (kind === 'sqlite') {
    const file = path.join(context.directory, 'shop.sqlite')
    writeFileSync(file, '', { mode: 0o600 })
    withSqlite(file, (database) => database.exec(setupSql))
    return {
      start: (environment) => startNode(context.directory, environment, app),
      readRow: async (sql) => withSqlite(file, (database) => database.prepare(sql).get() as Sums),
      close: async () => {},
    }
  }
  const server = await distantPostgres.enter(context)
  try {
    const { directUrl, relayedUrl } = await server.createDatabase(setupSql)
    const client = new pg.Client(directUrl)
    await client.connect()
    return {
      start: (environment) => (kind === 'pool' ? startPool : startHeadrace(app, environment))(relayedUrl, context.directory),
      readRow: async (sql) => (await client.query(sql)).rows[0],
      async close() {
        await client.end()
        await distantPostgres.leave()
      },
    }
  } catch (error) {
    await distantPostgres.leave()
    throw error
  }
}

/** Applies orders for two seconds, so that the server's code is compiled and its connections are open. */
export async function warmUp(shop: Shop, { quick, signal }: Pick<Round, 'quick' | 'signal'>): Promise<void> {
  await whileResending(shop, 256, { sku: 's1', tenant: 'crowd' }, () => sleep(quick ? 100 : 2_000, undefined, { signal }))
}

async function startShop(kind: ServerKind, database: Database, environment: Environment) {
  const { commands } = await database.readRow(verificationSql)
  const { child, url } = await database.start({ ...environment, HEADRACE_ADMIN_TOKEN: adminToken })
  const shop: Shop = {
    url,
    port: Number(new URL(url).port),
    route: kind === 'pool' ? '/commands/order.pool' : '/commands/order.tables',
    pid: child.pid as number,
    acknowledged: Number(commands),
    readRow: database.readRow,
  }
  return { shop, close: () => endChild(child) }
}

async function measureAndVerify(measure: Measure, shop: Shop, round: Round): Promise<Sample | number> {
  const sample = await measure(shop, round)
  verify(await shop.readRow(verificationSql), shop.acknowledged)
  return sample
}

/** Returns a function that creates contenders, which share one warmed-up server. */
export function onWarmServer(kind: ServerKind, environment: Environment = {}): (measure: Measure) => ContenderFactory {
  const server = shared(async (context) => {
    const database = await openDatabase(kind, context)
    let started: Awaited<ReturnType<typeof startShop>> | undefined
    const close = async (): Promise<void> => {
      await started?.close()
      await database.close()
    }
    try {
      started = await startShop(kind, database, environment)
      await warmUp(started.shop, context)
      return { shop: started.shop, close }
    } catch (error) {
      await close()
      throw error
    }
  })
  return (measure) => async (context) => {
    const { shop } = await server.enter(context)
    return { run: (round) => measureAndVerify(measure, shop, round), close: () => server.leave() }
  }
}

/** Returns a function that creates contenders, which share one database and start a new node for each turn. */
export function onNewNode(kind: ServerKind): (measure: Measure) => ContenderFactory {
  const sharedDatabase = shared((context) => openDatabase(kind, context))
  return (measure) => async (context) => {
    const database = await sharedDatabase.enter(context)
    return {
      async run(round) {
        const { shop, close } = await startShop(kind, database, {})
        try {
          return await measureAndVerify(measure, shop, round)
        } finally {
          await close()
        }
      },
      close: () => sharedDatabase.leave(),
    }
  }
}
