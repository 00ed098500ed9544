/**
 * Measures three things that depend on how a transaction commits:
 *
 * - Orders across PostgreSQL and MariaDB, against both commits of baselines/two-databases.ts.
 * - The shop in this process with 2,048 orders for one product in flight, against the baselines' batches of 512.
 * - Single transactions through a coordinator, which transactions/transfers.ts describes.
 */
import { randomUUID } from 'node:crypto'
import { openBaseline } from './baselines/open.ts'
import { closedLoop } from './driver/loops.ts'
import { steady } from './driver/wrk.ts'
import { type Bench, type Contender, type Context, group } from './harness.ts'
import { mariadbAt, postgresAt, type Store, storeInPostgres, storeInSqlite, verified } from './servers/databases.ts'
import { startBaseline, startNode } from './servers/processes.ts'
import { defineShop } from './shop/shop.ts'
import { orderOf, ordersOf, productsMax, shop, storeInBoth } from './shop/workload.ts'
import { transfers } from './transactions/transfers.ts'

const batchOrders = 512
const batchesIn = ({ quick }: Context): number => (quick ? 2 : 40)

const twoDatabases = group({
  async open(context) {
    const [postgres, mariadb] = [await postgresAt(context, 1), await mariadbAt(context, 1)]
    const node = await startNode(context, await storeInBoth(postgres, mariadb))
    const byHand = await startBaseline(context, await storeInBoth(postgres, mariadb))
    return {
      'one': steady(node, ordersOf(1), 256),
      'one-two-phases': steady(byHand, ordersOf(1), 256),
      'one-last-resource': steady(byHand, ordersOf(1, 'order.last-resource'), 256),
      'many': steady(node, ordersOf(productsMax), 256),
      'many-two-phases': steady(byHand, ordersOf(productsMax), 256),
      'many-last-resource': steady(byHand, ordersOf(productsMax, 'order.last-resource'), 256),
    }
  },
  report: ({ of, ratio }) => [
    [
      ['256 connections', 'one product', '10,000 products'],
      ['orders per second', of('one'), of('many')],
      ['… relative to a two-phase commit per order', ratio('one', 'one-two-phases'), ratio('many', 'many-two-phases')],
      ['… to preparing only MariaDB', ratio('one', 'one-last-resource'), ratio('many', 'many-last-resource')],
    ],
  ],
})

async function inProcess(context: Context, store: Store): Promise<Contender> {
  const { app, buy } = defineShop({ BENCH_DATA: context.directory(), ...store.environment })
  await app.start()
  context.defer(() => app.stop())
  return verified(store, (turn) =>
    closedLoop(batchesIn(turn) * batchOrders, 4 * batchOrders, async (number) => {
      const { status } = await app.submit(buy, orderOf(number), { id: randomUUID() })
      if (status !== 'committed') throw new Error(`An order has the status ${status}.`)
      store.acknowledged += 1
    }),
  )
}

async function batchesByHand(context: Context, store: Store): Promise<Contender> {
  const baseline = await openBaseline(store.environment)
  context.defer(() => baseline.close())
  const batch = async (number: number): Promise<void> => {
    await baseline.batch(
      Array.from({ length: batchOrders }, (_, index) => ({ id: randomUUID(), ...orderOf(number * batchOrders + index) })),
    )
    store.acknowledged += batchOrders
  }
  return verified(store, async (turn) => (await closedLoop(batchesIn(turn), 1, batch)) * batchOrders)
}

const batches = group({
  async open(context) {
    const [postgres, mariadb] = [await postgresAt(context, 1), await mariadbAt(context, 1)]
    return {
      'sqlite': await inProcess(context, storeInSqlite(context, shop)),
      'sqlite-by-hand': await batchesByHand(context, storeInSqlite(context, shop)),
      'postgres': await inProcess(context, await storeInPostgres(postgres, shop)),
      'postgres-by-hand': await batchesByHand(context, await storeInPostgres(postgres, shop)),
      'both': await inProcess(context, await storeInBoth(postgres, mariadb)),
      'both-by-hand': await batchesByHand(context, await storeInBoth(postgres, mariadb)),
    }
  },
  report: ({ ratio }) => [
    [
      ['2,048 orders in flight, in process', 'relative to hand-written batches of 512'],
      ['SQLite', ratio('sqlite', 'sqlite-by-hand')],
      ['PostgreSQL', ratio('postgres', 'postgres-by-hand')],
      ['PostgreSQL and MariaDB', ratio('both', 'both-by-hand')],
    ],
  ],
})

const coordinator = group({
  open: transfers,
  report: ({ ratio }) => [
    [
      ['single transactions, 20 at a time', 'relative to the plain driver'],
      ['PostgreSQL', ratio('postgres', 'postgres-by-hand')],
      ['MariaDB', ratio('mariadb', 'mariadb-by-hand')],
      ['both, against a two-phase commit', ratio('both', 'both-by-hand')],
    ],
  ],
})

export default { libraries: ['pg', 'mysql2'], groups: { 'two-databases': twoDatabases, batches, coordinator } } satisfies Bench
