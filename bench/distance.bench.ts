/**
 * Compares commands that use `tables` with a pool, with the other forms of a command, and with the ceiling
 * (baselines/ceiling/server.ts), under a steady load. Each server has its own database on one PostgreSQL server.
 */
import { auction, bidsOn } from './auction/workload.ts'
import { steady } from './driver/wrk.ts'
import { type Bench, type Context, type Figures, group } from './harness.ts'
import { type DatabaseServer, postgresAt, storeInPostgres, type Workload } from './servers/databases.ts'
import { startBaseline, startNode } from './servers/processes.ts'
import { ordersOf, productsMax, shop } from './shop/workload.ts'
import { tpcc, tpccRequests } from './tpcc/workload.ts'

async function startBoth(context: Context, workload: Workload, delayMs = 1) {
  const postgres = await postgresAt(context, delayMs)
  const node = await startNode(context, await storeInPostgres(postgres, workload))
  const pool = await startBaseline(context, await storeInPostgres(postgres, workload))
  return { postgres, node, pool }
}

async function startCeiling(context: Context, postgres: DatabaseServer, mode: 'serial' | 'ahead') {
  const file = new URL('./baselines/ceiling/server.ts', import.meta.url)
  return startBaseline(context, await storeInPostgres(postgres, shop), file, { BENCH_CEILING: mode })
}

/** The README's chart reads the rows under this header. */
const header = ['workload', 'connections', '`tables`', 'pool', 'ratio']

function against<Name extends string>({ median, ratio }: Figures<Name>, ours: Name, pool: Name): string[] {
  return [median(ours), median(pool), ratio(ours, pool)]
}

const orders = (workload: string, products: number) =>
  group({
    rounds: 5,
    async open(context) {
      const { node, pool } = await startBoth(context, shop)
      const requests = ordersOf(products)
      return {
        'tables-64': steady(node, requests, 64),
        'pool-64': steady(pool, requests, 64),
        'tables-256': steady(node, requests, 256),
        'pool-256': steady(pool, requests, 256),
      }
    },
    report: (figures) => [
      [
        header,
        [workload, '64', ...against(figures, 'tables-64', 'pool-64')],
        [workload, '256', ...against(figures, 'tables-256', 'pool-256')],
      ],
    ],
  })

const newOrderAndPayment = group({
  rounds: 5,
  async open(context) {
    const { node, pool } = await startBoth(context, tpcc)
    return { tables: steady(node, tpccRequests, 64), pool: steady(pool, tpccRequests, 64) }
  },
  report: (figures) => [[header, ['TPC-C, one warehouse', '64', ...against(figures, 'tables', 'pool')]]],
})

const ownSql = group({
  async open(context) {
    const { node, pool } = await startBoth(context, shop)
    return { databases: steady(node, ordersOf(1, 'order.databases'), 64), pool: steady(pool, ordersOf(1), 64) }
  },
  report: (figures) => [
    [
      ['64 connections', 'Headrace', 'pool', 'ratio'],
      ['one hot product, with SQL handlers', ...against(figures, 'databases', 'pool')],
    ],
  ],
})

const bids = (workload: string, lots: number) =>
  group({
    async open(context) {
      const { node, pool } = await startBoth(context, auction)
      return { tables: steady(node, bidsOn(lots), 64), pool: steady(pool, bidsOn(lots), 64) }
    },
    report: (figures) => [
      [
        ['64 connections', 'Headrace', 'pool', 'ratio'],
        [workload, ...against(figures, 'tables', 'pool')],
      ],
      // The page leaves this out. It shows whether the rates are comparable, because a bid that is too low costs less.
      [
        ['check', 'Headrace', 'pool'],
        ['accepted bids, %', figures.of('tables', 'committedPercent'), figures.of('pool', 'committedPercent')],
      ],
    ],
  })

const ceiling = group({
  async open(context) {
    const postgres = await postgresAt(context, 1)
    const node = await startNode(context, await storeInPostgres(postgres, shop))
    const [serial, ahead] = [await startCeiling(context, postgres, 'serial'), await startCeiling(context, postgres, 'ahead')]
    const [buy, decide] = [ordersOf(productsMax), ordersOf(productsMax, 'order.decide')]
    return {
      'tables-64': steady(node, buy, 64),
      'decide-64': steady(node, decide, 64),
      'serial-64': steady(serial, buy, 64),
      'ahead-64': steady(ahead, buy, 64),
      'tables-256': steady(node, buy, 256),
      'decide-256': steady(node, decide, 256),
      'serial-256': steady(serial, buy, 256),
      'ahead-256': steady(ahead, buy, 256),
    }
  },
  report: ({ ratio }) => [
    [
      ['`tables` on 10,000 products, relative to', '64 connections', '256 connections'],
      ['`load`, `decide` and `save`', ratio('tables-64', 'decide-64'), ratio('tables-256', 'decide-256')],
      ['the serial ceiling', ratio('tables-64', 'serial-64'), ratio('tables-256', 'serial-256')],
      ['the ceiling that reads ahead', ratio('tables-64', 'ahead-64'), ratio('tables-256', 'ahead-256')],
    ],
  ],
})

const loneCaller = group({
  async open(context) {
    const postgres = await postgresAt(context, 1)
    const node = await startNode(context, await storeInPostgres(postgres, shop))
    const near = await startBoth(context, shop, 0)
    const requests = ordersOf(productsMax)
    return {
      'tables': steady(node, requests, 1),
      'serial': steady(await startCeiling(context, postgres, 'serial'), requests, 1),
      'near-tables': steady(near.node, requests, 1),
      'near-pool': steady(near.pool, requests, 1),
    }
  },
  report: ({ of, ratio }) => [
    [
      ['a lone caller', 'median wait, ms', 'ratio'],
      ['against the serial ceiling', of('tables', 'p50Ms'), ratio('tables', 'serial', 'p50Ms')],
      ['against the pool, on loopback', of('near-tables', 'p50Ms'), ratio('near-tables', 'near-pool', 'p50Ms')],
    ],
  ],
})

export default {
  libraries: ['fastify', 'drizzle-orm', 'pg'],
  groups: {
    'one-product': orders('one hot product', 1),
    'many-products': orders('10,000 products', productsMax),
    'tpcc': newOrderAndPayment,
    'own-sql': ownSql,
    'one-lot': bids('bids on one lot', 1),
    'many-lots': bids('bids on 10,000 lots', 10_000),
    ceiling,
    'lone-caller': loneCaller,
  },
} satisfies Bench
