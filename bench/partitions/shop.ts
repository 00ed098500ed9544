/** Runs the partitioned shop on one node, and checks after each turn that the database has exactly the acknowledged orders. */
import { createClient } from 'headrace/client'
import { startHeadrace, verify } from '../distance/contenders.ts'
import { startDistantPostgres, withClient } from '../distance/postgres.ts'
import { shop } from '../distance/workloads.ts'
import { type LoadOptions, type LoadResult, runWrk } from '../distance/wrk.ts'
import { endChild } from '../embedded/child.ts'
import { childrenOf, cpuMsOf } from '../embedded/load.ts'
import { type ContenderFactory, type Round, type Sample, shared } from '../harness.ts'

export const products = 10_000
const productsPerPartition = 500
/** A busy node needs about two seconds to accept a thousand connections. */
const connectSeconds = 3
const workload = shop(products)
/** The contenders of a comparison share one server, and have up to 15 partitions together. */
const maxConnections = 200

export interface Shop {
  readonly url: string
  /** The URL of the database, through the relay. */
  readonly relayedUrl: string
  /** Sends orders with `wrk`. Unless `settings` say otherwise, the orders for two products share no row. */
  order(load: Omit<LoadOptions, 'url' | 'settings'> & Partial<Pick<LoadOptions, 'settings'>>): Promise<LoadResult>
  /** Like `order`, but each partition has `connections` callers of its own, so that all partitions have the same load. */
  orderEvenly(load: Omit<LoadOptions, 'url' | 'settings'>): Promise<Pick<LoadResult, 'perSecond' | 'committed'>>
  /** Counts orders that were acknowledged to another client than `wrk`. */
  acknowledge(orders: number): void
  /** Returns the CPU time that all processes of the node, and of PostgreSQL, have used so far. */
  cpuMs(): { readonly node: number; readonly database: number }
  /** Returns the number of transactions that have written orders. It is the number of batches if no handler uses a savepoint. */
  batches(): Promise<number>
}

type Measure = (shop: Shop, round: Round) => Promise<Sample>

/** Returns the CPU time of a process and of all its descendants, including those that have ended. */
function treeCpuMs(pid: number): number {
  for (let attempt = 1; ; attempt++) {
    try {
      return childrenOf(pid).reduce((sum, child) => sum + treeCpuMs(child), cpuMsOf(pid, true))
    } catch (error) {
      // A child that has just ended is part of its parent's time in the next attempt.
      if (attempt === 3) throw error
    }
  }
}

/** Returns the same number of products for each partition. The positions of one partition differ by multiples of the count. */
async function productsByPartition(url: string, partitions: number): Promise<number[][]> {
  const client = createClient({ urls: [url] })
  const lists = Array.from({ length: partitions }, (): number[] => [])
  for (let first = 1; lists.some(({ length }) => length < productsPerPartition); first += 100) {
    const probe = async (product: number) => lists[(await client.owner.pid({ sku: `s${product}` })).position % partitions]?.push(product)
    await Promise.all(Array.from({ length: 100 }, (_, index) => probe(first + index)))
  }
  return lists.map((list) => list.slice(0, productsPerPartition))
}

/** Returns a function that creates contenders. Each has its own node and its own database, on one server that is `delayMs` away. */
export function shopsAt(delayMs: number) {
  const postgres = shared(() => startDistantPostgres(delayMs, maxConnections))
  return (partitions: number, measure: Measure): ContenderFactory =>
    async (context) => {
      const server = await postgres.enter(context)
      try {
        const { directUrl, relayedUrl } = await server.createDatabase(workload.setupSql)
        const start = startHeadrace(new URL('./app.ts', import.meta.url), { BENCH_PARTITIONS: String(partitions) })
        const { child, url } = await start(relayedUrl, context.directory)
        const readRow = (sql: string) => withClient(directUrl, async (client) => (await client.query(sql)).rows[0])
        let acknowledged = 0
        let lists: number[][] | undefined
        const running: Shop = {
          url,
          relayedUrl,
          async order(load) {
            const result = await runWrk({ ...load, url, settings: { ...workload.settings, WORKLOAD: 'own-buyers', ...load.settings } })
            acknowledged += result.committed
            return result
          },
          async orderEvenly(load) {
            lists ??= await productsByPartition(url, partitions)
            // The rates can be added up only if they cover the same period.
            const MEASURE_FROM = Number(process.hrtime.bigint()) / 1e9 + (context.quick ? 0 : connectSeconds)
            const results = await Promise.all(
              lists.map((list) => running.order({ ...load, settings: { PRODUCT_LIST: list.join(), MEASURE_FROM } })),
            )
            const sum = (name: 'perSecond' | 'committed'): number => results.reduce((total, result) => total + result[name], 0)
            return { perSecond: sum('perSecond'), committed: sum('committed') }
          },
          acknowledge(orders) {
            acknowledged += orders
          },
          cpuMs: () => ({ node: treeCpuMs(child.pid as number), database: treeCpuMs(server.pid) }),
          batches: async () => Number((await readRow('select count(distinct xmin::text::bigint) as count from orders')).count),
        }
        return {
          async run(round) {
            const sample = await measure(running, round)
            verify(await readRow(workload.verificationSql), acknowledged)
            return sample
          },
          async close() {
            await endChild(child)
            await postgres.leave()
          },
        }
      } catch (error) {
        await postgres.leave()
        throw error
      }
    }
}
