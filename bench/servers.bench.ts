/**
 * Compares an app whose home is a PostgreSQL database with a hand-written server that runs one transaction per request.
 * Run with `npm run bench -- servers`.
 */
import { randomUUID } from 'node:crypto'
import pg from 'pg'
import { endChild, forkChild, nextMessage, startNode } from './embedded/child.ts'
import { load } from './embedded/load.ts'
import { buyerOf, defineShop } from './embedded/shop.ts'
import { bench, comparison, type ContenderFactory, perSecond, type Sample, shared, timedInLanes } from './harness.ts'
import { openBatches } from './servers/batches.ts'
import { newPostgres } from './servers/database.ts'

const batchCommands = 512
const inFlight = 4 * batchCommands

interface Running {
  readonly url: string
  readonly pid: number
  close(): Promise<void>
}

async function onPostgres(start: (databaseUrl: string) => Promise<Running>): Promise<Running> {
  const server = await newPostgres()
  try {
    const running = await start(server.url)
    return {
      ...running,
      async close() {
        await running.close()
        await server.stop()
      },
    }
  } catch (error) {
    await server.stop()
    throw error
  }
}

const headrace = shared(({ directory }) =>
  onPostgres(async (databaseUrl) => {
    const { child, url } = await startNode(directory, { BENCH_URL: databaseUrl })
    return { url, pid: child.pid as number, close: () => endChild(child) }
  }),
)
const serverByHand = (...args: readonly string[]) =>
  shared(() =>
    onPostgres(async (databaseUrl) => {
      const { child, message } = await forkChild<{ url: string }>('../servers/by-hand.ts', [databaseUrl, ...args])
      return { url: message.url, pid: child.pid as number, close: () => endChild(child) }
    }),
  )
const byHand = serverByHand()
const plain = serverByHand('plain')

function requests(server: typeof headrace, connections: number, route = '/commands/order.buy'): ContenderFactory {
  return async (workplace) => {
    const { url, pid } = await server.enter(workplace)
    const seconds = workplace.quick ? 1 : 4
    return { run: () => load({ url, route, connections, seconds, pid }), close: () => server.leave() }
  }
}

/** Starts PostgreSQL, and runs the shop app in this process. `retentionMs` is how long the app stores the id and outcome of a command. */
async function inProcess(retentionMs = 86_400_000) {
  const server = await newPostgres()
  const { app, buy } = defineShop({ url: server.url, outcomeRetentionMs: retentionMs })
  await app.start()
  return {
    url: server.url,
    order: (number: number) => app.submit(buy, { sku: 'hot', buyer: buyerOf(number), quantity: 1 }, { id: randomUUID() }),
    async close() {
      await app.stop()
      await server.stop()
    },
  }
}

const apart: ContenderFactory = async ({ quick }) => {
  const { order, close } = await inProcess()
  return { run: () => timedInLanes(quick ? 2_000 : 60_000, inFlight, order), close }
}

/** Returns a contender that runs the shop app and its callers in a child process, with the given `NODE_OPTIONS`. */
function withOptions(options: string): ContenderFactory {
  return async ({ quick }) => {
    const server = await newPostgres()
    const { child } = await forkChild('../servers/in-process.ts', [server.url, String(inFlight)], { NODE_OPTIONS: options })
    return {
      run() {
        const measured = nextMessage<Sample>(child)
        child.send(quick ? 2_000 : 60_000)
        return measured
      },
      async close() {
        await endChild(child)
        await server.stop()
      },
    }
  }
}

const batches: ContenderFactory = async ({ quick }) => {
  const server = await newPostgres()
  const floor = await openBatches(server.url)
  const total = quick ? 2_048 : 60_000
  return {
    async run() {
      const value = await perSecond(total, async () => {
        for (let done = 0; done < total; done += batchCommands)
          await floor.apply(
            Array.from({ length: Math.min(batchCommands, total - done) }, (_, at) => ({ id: randomUUID(), buyer: buyerOf(done + at) })),
          )
      })
      return { value }
    },
    async close() {
      await floor.close()
      await server.stop()
    },
  }
}

/**
 * Sends orders for much longer than their outcomes are retained. Compares the throughput at the end with the throughput
 * near the start, and measures the final size of the outcome tables.
 */
const forgetting: ContenderFactory = async ({ quick }) => {
  const { url, order, close } = await inProcess(10_000)
  const part = quick ? 1_000 : 100_000
  return {
    async run() {
      const rates: number[] = []
      for (let count = 0; count < 10; count++) rates.push((await timedInLanes(part, inFlight, order)).value)
      const client = new pg.Client(url)
      await client.connect()
      const { rows } = await client.query(
        `select sum(pg_total_relation_size(oid)) / 1048576 as size from pg_class where relkind = 'r' and relname ~ '^headrace_outcome_[0-9]+$'`,
      )
      await client.end()
      const [, second = 0] = rates
      return { value: (rates.at(-1) as number) / second, sizeMiB: Number(rows[0].size) }
    },
    close,
  }
}

export default bench('servers', {
  libraries: ['fastify', 'drizzle-orm', 'pg'],
  comparisons: [
    comparison({
      unit: 'requests/s',
      rounds: 7,
      contenders: {
        orders: requests(headrace, 64),
        hand: requests(byHand, 64),
        plain: requests(plain, 64),
        ordersMany: requests(headrace, 256),
        handMany: requests(byHand, 256),
        plainMany: requests(plain, 256),
        transfers: requests(headrace, 50, '/commands/money.transfer'),
        handTransfers: requests(plain, 50, '/commands/money.transfer'),
        alone: requests(headrace, 1),
        handAlone: requests(byHand, 1),
        plainAlone: requests(plain, 1),
      },
      figures: [
        { name: 'orders, 64 connections', of: 'orders' },
        { name: '… relative to one hand-written transaction per order', ratio: ['orders', 'hand'], goal: { atLeast: 15 } },
        { name: '… with 256 connections', ratio: ['ordersMany', 'handMany'], goal: { atLeast: 25 } },
        { name: '… relative to plain statements by hand, one after the other', ratio: ['orders', 'plain'] },
        { name: '… relative to plain statements by hand, 256 connections', ratio: ['ordersMany', 'plainMany'] },
        { name: 'CPU of an order in the owner, 64 connections', of: 'orders', take: 'ownerUs', unit: 'µs' },
        {
          name: 'transfers, Zipf 1.5, relative to one transaction each with Drizzle',
          ratio: ['transfers', 'handTransfers'],
          goal: { atLeast: 13 },
        },
        { name: 'one caller at a time, p50', of: 'alone', take: 'p50Ms', unit: 'ms' },
        { name: '… by hand', of: 'handAlone', take: 'p50Ms', unit: 'ms' },
        { name: '… relative to hand-written code', ratio: ['alone', 'handAlone'], take: 'p50Ms', goal: { atMost: 2 } },
        { name: '… relative to plain statements by hand', ratio: ['alone', 'plainAlone'], take: 'p50Ms' },
      ],
    }),
    comparison({
      unit: 'orders/s',
      contenders: { apart, batches },
      figures: [
        { name: 'in process, 2,048 in flight', of: 'apart' },
        { name: '… relative to batches of 512 by hand', ratio: ['apart', 'batches'], goal: { atLeast: 0.75 } },
      ],
    }),
    comparison({
      unit: 'orders/s',
      contenders: { usual: withOptions(''), roomy: withOptions('--max-semi-space-size=64') },
      figures: [{ name: 'in process with --max-semi-space-size=64, relative to the default', ratio: ['roomy', 'usual'] }],
    }),
    comparison({
      unit: '×',
      rounds: 1,
      contenders: { forgetting },
      figures: [
        {
          name: 'a million orders, each outcome retained for 10 s: the last tenth relative to the second tenth',
          of: 'forgetting',
          goal: { atLeast: 0.9 },
        },
        { name: '… size of the outcomes at the end', of: 'forgetting', take: 'sizeMiB', unit: 'MiB' },
      ],
    }),
  ],
})
