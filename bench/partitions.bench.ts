/**
 * Compares one partition with four, on one node whose partitions share the tables of one PostgreSQL database. Two cores
 * cannot show that the rate grows with the cores, so the groups measure waiting, CPU time and shared rows.
 *
 * In the first two groups, each partition has its own callers, and each product has its own ten buyers. So all partitions
 * have the same load, and share no row.
 */
import { createClient } from 'headrace/client'
import { inParallel } from './driver/loops.ts'
import { sendTogether, steady } from './driver/wrk.ts'
import { type Bench, type Contender, type Context, group } from './harness.ts'
import { type DatabaseServer, postgresAt, storeInPostgres, verified } from './servers/databases.ts'
import { cpuMsOf, startNode, type Target } from './servers/processes.ts'
import { ordersOf, productsMax, shop } from './shop/workload.ts'

const productsPerPartition = 500
const header = ['measurement', '1 partition', '4, relative to 1']

const startShop = async (context: Context, postgres: DatabaseServer, partitions: number): Promise<Target> =>
  startNode(context, await storeInPostgres(postgres, shop), { environment: { BENCH_PARTITIONS: String(partitions) } })

/** The positions of one partition differ by multiples of the number of partitions. */
async function productsByPartition({ url }: Target, partitions: number): Promise<number[][]> {
  const client = createClient({ urls: [url] })
  const lists = Array.from({ length: partitions }, (): number[] => [])
  for (let first = 1; lists.some(({ length }) => length < productsPerPartition); first += 100) {
    await inParallel(100, 100, async (index) => {
      const { position } = await client.product.locate({ sku: `s${first + index}` })
      lists[position % partitions]?.push(first + index)
    })
  }
  return lists.map((list) => list.slice(0, productsPerPartition))
}

interface EvenLoad {
  readonly command: string
  /** These two numbers apply to each partition. Each process compiles its own code, so the warm-up counts orders and not time. */
  readonly connections: number
  readonly warmUpOrders: number
}

/** Starts a warm node. `order` loads all its partitions evenly for some seconds. */
async function evenlyLoaded(
  context: Context,
  postgres: DatabaseServer,
  partitions: number,
  { command, connections, warmUpOrders }: EvenLoad,
) {
  const node = await startShop(context, postgres, partitions)
  const requests = (await productsByPartition(node, partitions)).map((list) => ({
    ...ordersOf(productsMax, command),
    WORKLOAD: 'own-buyers',
    PRODUCT_LIST: list.join(),
  }))
  async function order(during: Context, seconds: number) {
    const loads = requests.map((each) => [node, { requests: each, connections: during.quick ? 4 : connections, seconds }] as const)
    // A busy node needs about two seconds to accept a thousand connections.
    const results = await sendTogether(during, 2, loads)
    const sum = (field: 'value' | 'committed'): number => results.reduce((total, result) => total + result[field], 0)
    return { value: sum('value'), committed: sum('committed') }
  }
  while (!context.quick && node.store.acknowledged < warmUpOrders * partitions) await order(context, 4)
  return { node, order }
}

const waiting = group({
  warmUp: false,
  async open(context) {
    const postgres = await postgresAt(context, 5)
    const rate = async (partitions: number): Promise<Contender> => {
      const load = { command: 'order.databases', connections: 16, warmUpOrders: 500 }
      const { node, order } = await evenlyLoaded(context, postgres, partitions, load)
      return verified(node.store, (turn) => order(turn, 3))
    }
    return { one: await rate(1), four: await rate(4) }
  },
  report: ({ of, ratio }) => [[header, ['orders per second, SQL handlers, PostgreSQL 5 ms away', of('one'), ratio('four', 'one')]]],
})

const cpu = group({
  warmUp: false,
  async open(context) {
    const postgres = await postgresAt(context, 1)
    const cpuTime = async (partitions: number): Promise<Contender> => {
      // The callers of a partition determine the size of its batches, which is about 60.
      const load = { command: 'order.buy', connections: 128, warmUpOrders: 40_000 }
      const { node, order } = await evenlyLoaded(context, postgres, partitions, load)
      return verified(node.store, async (turn) => {
        const [nodeMs, databaseMs] = [cpuMsOf(node.pid), cpuMsOf(postgres.server.pid)]
        // A process is slower for its first orders after a pause. So each partition gets about the same number of orders per turn.
        const { committed } = await order(turn, 3 * partitions)
        const perOrderUs = (ms: number): number => (ms * 1_000) / committed
        return { value: perOrderUs(cpuMsOf(node.pid) - nodeMs), databaseUs: perOrderUs(cpuMsOf(postgres.server.pid) - databaseMs) }
      })
    }
    return { one: await cpuTime(1), four: await cpuTime(4) }
  },
  report: ({ of, ratio }) => [
    [header, ["the node's CPU time per order, µs", of('one'), ratio('four', 'one')], ["… PostgreSQL's", of('one', 'databaseUs'), '']],
  ],
})

const sharedRows = group({
  async open(context) {
    const postgres = await postgresAt(context, 1)
    const requests = { ...ordersOf(productsMax), BUYERS: 100 }
    return {
      one: steady(await startShop(context, postgres, 1), requests, 64),
      four: steady(await startShop(context, postgres, 4), requests, 64),
    }
  },
  report: ({ of, ratio }) => [[header, ['orders per second on 100 shared wallets', of('one'), ratio('four', 'one')]]],
})

export default { libraries: [], groups: { waiting, cpu, 'shared-rows': sharedRows } } satisfies Bench
