/**
 * Compares the order throughput of this build with that of another built checkout, to show that a change has not
 * reduced performance. Run with `BENCH_AGAINST=../before npm run bench -- builds --rounds 11`. It needs the same
 * programs as distance.bench.ts. `BENCH_GROUP=kafka` compares orders and events through Kafka instead, and
 * `BENCH_GROUP=tables` compares every workload of distance.bench.ts that uses `tables`.
 */
import { randomUUID } from 'node:crypto'
import path from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { load } from './embedded/load.ts'
import { bench, type Comparison, comparison, type ContenderFactory } from './harness.ts'

const against = process.env['BENCH_AGAINST']
if (against === undefined) throw new Error('Set BENCH_AGAINST to another checkout of Headrace, and run npm run build in it first.')

/** Imports the benchmark helpers from the checkout at `root`, so that they start the build of that checkout. */
async function benchOf(root: string) {
  const fileOf = (name: string): Promise<unknown> => import(pathToFileURL(path.resolve(root, 'bench', name)).href)
  return {
    contenders: (await fileOf('distance/contenders.ts')) as typeof import('./distance/contenders.ts'),
    workloads: (await fileOf('distance/workloads.ts')) as typeof import('./distance/workloads.ts'),
    auction: (await fileOf('distance/auction.ts')) as typeof import('./distance/auction.ts'),
    kafka: (await fileOf('kafka/comparisons.ts')) as typeof import('./kafka/comparisons.ts'),
    child: (await fileOf('embedded/child.ts')) as typeof import('./embedded/child.ts'),
  }
}

type Checkout = Awaited<ReturnType<typeof benchOf>>

const thisCheckout = await benchOf(fileURLToPath(new URL('..', import.meta.url)))
const otherCheckout = await benchOf(against)

function compared(title: string, openingOf: (checkout: Checkout) => ContenderFactory, unit = 'orders/s'): Comparison {
  return comparison({
    unit,
    contenders: { this: openingOf(thisCheckout), other: openingOf(otherCheckout) },
    figures: [
      { name: `${title}: this build`, of: 'this' },
      { name: '… the other build', of: 'other' },
      { name: '… this build relative to the other', ratio: ['this', 'other'] },
    ],
  })
}

/** `form` is the form of the handler: 'tables', 'decide' or 'databases'. */
function orders(engine: 'headraceOnSqlite' | 'headraceOnPostgres', connections: number, form = 'tables', products = 1) {
  return ({ contenders, workloads }: Checkout): ContenderFactory =>
    contenders[engine](workloads.shop(products))(`/commands/order.${form}`, connections, 3)
}

function onThreeFiles({ child: { startNode, endChild } }: Checkout): ContenderFactory {
  return async ({ directory, quick }) => {
    const { child, url } = await startNode(directory, { BENCH_FILES: '3' })
    const headers = { 'content-type': 'application/json', 'idempotency-key': randomUUID() }
    await (await fetch(`${url}/commands/shop.fill`, { method: 'POST', body: '{}', headers })).text()
    return {
      run: () => load({ url, route: '/commands/order.buy', connections: 64, seconds: quick ? 1 : 2, pid: child.pid as number }),
      close: () => endChild(child),
    }
  }
}

function onKafka(contender: 'kafka' | 'headrace') {
  return ({ kafka }: Checkout): ContenderFactory => {
    const [found] = kafka.kafkaComparisons().flatMap(({ contenders }) => contenders[contender] ?? [])
    if (found === undefined) throw new Error('Kafka cannot run on this machine.')
    return found
  }
}

const throughKafka = () => [compared('orders from Kafka', onKafka('kafka')), compared('events to Kafka', onKafka('headrace'), 'events/s')]

const overHttp = () => [
  compared('SQLite, 64 connections', orders('headraceOnSqlite', 64)),
  compared('PostgreSQL, 64 connections', orders('headraceOnPostgres', 64)),
  compared('PostgreSQL, 256 connections', orders('headraceOnPostgres', 256)),
  compared('PostgreSQL, load, decide and save', orders('headraceOnPostgres', 64, 'decide')),
  compared('PostgreSQL, run with databases', orders('headraceOnPostgres', 64, 'databases')),
  compared('SQLite, run with databases', orders('headraceOnSqlite', 64, 'databases')),
  compared('three SQLite files, 64 connections', onThreeFiles),
]

const tpcc = ({ contenders, workloads }: Checkout): ContenderFactory =>
  contenders.headraceOnPostgres(workloads.tpcc)('/commands/tpcc', 64, 3)

const withTables = () => [
  ...(['PostgreSQL', 'SQLite'] as const).flatMap((name) =>
    [1, 10_000].flatMap((products) =>
      [64, 256].map((connections) =>
        compared(
          `${name}, ${products === 1 ? 'one product' : '10,000 products'}, ${connections} connections`,
          orders(name === 'SQLite' ? 'headraceOnSqlite' : 'headraceOnPostgres', connections, 'tables', products),
        ),
      ),
    ),
  ),
  compared('TPC-C, 64 connections', tpcc, 'transactions/s'),
  compared('a lone caller, 10,000 products', orders('headraceOnPostgres', 1, 'tables', 10_000)),
  compared('auction, one lot', ({ auction }) => auction.bidsWithTables(auction.auction(1), 64, 3), 'bids/s'),
]

const group = process.env['BENCH_GROUP']

export default bench('builds', { comparisons: group === 'kafka' ? throughKafka() : group === 'tables' ? withTables() : overHttp() })
