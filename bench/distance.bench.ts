/**
 * Compares commands that use `tables` with the other forms of a command, with a hand-written server that uses a
 * connection pool, and with the ceiling (distance/ceiling/server.ts). Requests are sent over HTTP, and a round trip to
 * PostgreSQL takes a millisecond. Run with `npm run bench -- distance`. It needs Linux, PostgreSQL, wrk and a C compiler.
 *
 * Environment variables restrict a run, for example to profile it:
 *
 *     BENCH_GROUP=tpcc            runs only this group
 *     BENCH_CONTENDER=tables-64   runs only this contender, and leaves out the ratios
 *     BENCH_SECONDS=20            sets how long each contender is measured in each round
 */
import { auction, bidsWithDrizzle, bidsWithTables, roundTripsOfBids } from './distance/auction.ts'
import { ceilingOnPostgres, headraceOnPostgres, headraceOnSqlite, newNodeOnPostgres, poolOnPostgres } from './distance/contenders.ts'
import { roundTrip } from './distance/postgres.ts'
import { requirePrograms, secondsPerTurn, selectComparisons } from './distance/settings.ts'
import { shop, tpcc } from './distance/workloads.ts'
import { bench, type Comparison, comparison, type FigureOptions } from './harness.ts'

const seconds = secondsPerTurn(2)

const decideGoals = { 64: 0.9, 256: 0.9 }
const connectionCounts = [64, 256] as const

function figuresAgainstDecide(title: string, connections: 64 | 256): FigureOptions<`${'tables' | 'decide'}-${64 | 256}`>[] {
  const [tables, decide] = [`tables-${connections}`, `decide-${connections}`] as const
  return [
    { name: `${title}, ${connections} connections: tables`, of: tables },
    { name: '… load/decide/save', of: decide },
    { name: '… tables relative to load/decide/save', ratio: [tables, decide], goal: { atLeast: decideGoals[connections] } },
  ]
}

function ordersOnPostgres(title: string, products: number, poolGoals: typeof decideGoals): Comparison {
  const headrace = headraceOnPostgres(shop(products))
  const pool = poolOnPostgres(shop(products))
  const figuresWith = (connections: 64 | 256) =>
    [
      ...figuresAgainstDecide(`PostgreSQL, ${title}`, connections),
      { name: '… a pool, one transaction per order', of: `pool-${connections}` },
      {
        name: '… tables relative to the pool',
        ratio: [`tables-${connections}`, `pool-${connections}`],
        goal: { atLeast: poolGoals[connections] },
      },
    ] as const
  return comparison({
    unit: 'orders/s',
    contenders: {
      'tables-64': headrace('/commands/order.tables', 64, seconds),
      'decide-64': headrace('/commands/order.decide', 64, seconds),
      'pool-64': pool('/commands/order.pool', 64, seconds),
      'databases-64': headrace('/commands/order.databases', 64, seconds),
      'tables-256': headrace('/commands/order.tables', 256, seconds),
      'decide-256': headrace('/commands/order.decide', 256, seconds),
      'pool-256': pool('/commands/order.pool', 256, seconds),
    },
    figures: [...figuresWith(64), { name: '… run with databases', of: 'databases-64' }, ...figuresWith(256)],
  })
}

function againstCeiling(): Comparison {
  const workload = shop(10_000)
  const [headrace, serial, ahead] = [
    headraceOnPostgres(workload),
    ceilingOnPostgres(workload, 'serial'),
    ceilingOnPostgres(workload, 'ahead'),
  ]
  const route = '/commands/order.tables'
  const figuresWith = (connections: 64 | 256) =>
    [
      { name: `PostgreSQL, 10,000 products, ${connections} connections: tables`, of: `tables-${connections}` },
      { name: '… the serial ceiling', of: `serial-${connections}` },
      { name: '… the ceiling that reads ahead', of: `ahead-${connections}` },
      { name: '… tables relative to the serial ceiling', ratio: [`tables-${connections}`, `serial-${connections}`] },
      {
        name: '… tables relative to the ceiling that reads ahead',
        ratio: [`tables-${connections}`, `ahead-${connections}`],
        goal: { atLeast: 0.6 },
      },
    ] as const
  return comparison({
    unit: 'orders/s',
    contenders: {
      'tables-64': headrace(route, 64, seconds),
      'serial-64': serial(route, 64, seconds),
      'ahead-64': ahead(route, 64, seconds),
      'tables-256': headrace(route, 256, seconds),
      'serial-256': serial(route, 256, seconds),
      'ahead-256': ahead(route, 256, seconds),
      'tables-1': headrace(route, 1, seconds),
      'serial-1': serial(route, 1, seconds),
    },
    figures: [
      ...connectionCounts.flatMap(figuresWith),
      { name: 'median wait of a lone caller: tables', of: 'tables-1', take: 'p50Ms', unit: 'ms' },
      { name: '… the serial ceiling', of: 'serial-1', take: 'p50Ms', unit: 'ms' },
      { name: '… tables relative to the serial ceiling', ratio: ['tables-1', 'serial-1'], take: 'p50Ms', goal: { atMost: 1.3 } },
    ],
  })
}

function newNode(connections: 64 | 256): Comparison {
  const name = `tables-${connections}` as const
  return comparison({
    unit: '×',
    warmUp: false,
    contenders: { [name]: newNodeOnPostgres(shop(10_000), '/commands/order.tables', connections) },
    figures: [
      { name: `a new node, ${connections} connections: the first second`, of: name, take: 'first', unit: 'orders/s' },
      { name: '… after ten more seconds', of: name, take: 'steady', unit: 'orders/s' },
      { name: '… the first second relative to that rate', of: name, goal: { atLeast: 0.7 } },
    ],
  })
}

function ordersOnSqlite(title: string, products: number): Comparison {
  const headrace = headraceOnSqlite(shop(products))
  return comparison({
    unit: 'orders/s',
    contenders: {
      'tables-64': headrace('/commands/order.tables', 64, seconds),
      'decide-64': headrace('/commands/order.decide', 64, seconds),
      'tables-256': headrace('/commands/order.tables', 256, seconds),
      'decide-256': headrace('/commands/order.decide', 256, seconds),
    },
    figures: connectionCounts.flatMap((connections) => figuresAgainstDecide(`SQLite, ${title}`, connections)),
  })
}

function bids(title: string, lots: number, goal: number): Comparison {
  return comparison({
    unit: 'bids/s',
    contenders: { 'tables-64': bidsWithTables(auction(lots), 64, seconds), 'pool-64': bidsWithDrizzle(auction(lots), 64, seconds) },
    figures: [
      { name: `auction, ${title}, 64 connections: tables`, of: 'tables-64' },
      { name: '… of which accepted', of: 'tables-64', take: 'committedPercent', unit: '%' },
      { name: '… Drizzle on a pool', of: 'pool-64' },
      { name: '… of which accepted', of: 'pool-64', take: 'committedPercent', unit: '%' },
      { name: '… tables relative to the pool', ratio: ['tables-64', 'pool-64'], goal: { atLeast: goal } },
    ],
  })
}

const groups: Readonly<Record<string, Comparison | readonly Comparison[]>> = {
  'round-trip': comparison({
    unit: 'ms',
    contenders: { relayed: roundTrip('relayedUrl'), direct: roundTrip('directUrl') },
    figures: [
      { name: 'round trip to PostgreSQL through the relay', of: 'relayed' },
      { name: '… without the relay', of: 'direct' },
    ],
  }),
  ceiling: againstCeiling(),
  'new-node': connectionCounts.map(newNode),
  'one-product': ordersOnPostgres('one product', 1, { 64: 10, 256: 14 }),
  'many-products': ordersOnPostgres('10,000 products', 10_000, { 64: 2.5, 256: 3.5 }),
  'sqlite-one-product': ordersOnSqlite('one product', 1),
  'sqlite-many-products': ordersOnSqlite('10,000 products', 10_000),
  tpcc: comparison({
    unit: 'transactions/s',
    contenders: {
      'tables-64': headraceOnPostgres(tpcc)('/commands/tpcc', 64, seconds),
      'pool-64': poolOnPostgres(tpcc)('/commands/tpcc', 64, seconds),
    },
    figures: [
      { name: 'TPC-C NewOrder and Payment, one warehouse, 64 connections: tables', of: 'tables-64' },
      { name: '… a pool', of: 'pool-64' },
      { name: '… tables relative to the pool', ratio: ['tables-64', 'pool-64'], goal: { atLeast: 2.2 } },
    ],
  }),
  'bid-round-trips': comparison({
    unit: 'round trips',
    contenders: { 'tables-64': roundTripsOfBids(auction(1), 64, seconds) },
    figures: [
      { name: 'auction, one lot, 64 connections: round trips per batch', of: 'tables-64', goal: { atMost: 4 } },
      { name: '… of the handlers, as the node reports them', of: 'tables-64', take: 'reported' },
      { name: '… bids per batch', of: 'tables-64', take: 'batchSize', unit: 'bids' },
    ],
  }),
  'one-lot': bids('one lot', 1, 6),
  'many-lots': bids('10,000 lots', 10_000, 1.5),
}

requirePrograms()

export default bench('distance', { libraries: ['fastify', 'drizzle-orm', 'pg'], comparisons: selectComparisons(groups) })
