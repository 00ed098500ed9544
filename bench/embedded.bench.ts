/**
 * Compares Headrace's write path on SQLite with hand-written code on an equivalent SQLite file, and with an HTTP server
 * that does no work. Run with `npm run bench -- embedded`.
 */
import { randomUUID } from 'node:crypto'
import path from 'node:path'
import { request } from 'undici'
import { openByHand } from './embedded/by-hand.ts'
import { endChild, forkChild, startNode } from './embedded/child.ts'
import { load } from './embedded/load.ts'
import { buyerOf, defineShop } from './embedded/shop.ts'
import { bench, comparison, type ContenderFactory, perSecond, recordLatencies, type Sample, shared, timedInLanes } from './harness.ts'

const batchCommands = 512
const inFlight = 4 * batchCommands
/** The minimum speedup over Node's HTTP server that justifies maintaining the edge's fast path. */
const pays = { atLeast: 1.15 }

const inProcess: ContenderFactory = async ({ directory, quick }) => {
  const { app, buy, fill } = defineShop({ dataDir: directory })
  await app.start()
  await app.submit(fill, {})
  const orders = quick ? 2_000 : 60_000
  return {
    run: () =>
      timedInLanes(orders, inFlight, async (number) => {
        const { status } = await app.submit(buy, { sku: 'hot', buyer: buyerOf(number), quantity: 1 }, { id: randomUUID() })
        if (status !== 'committed') throw new Error(`an order was ${status}`)
      }),
    close: () => app.stop(),
  }
}

function byHand(batchSize: number, orders: (quick: boolean) => number): ContenderFactory {
  return ({ directory, quick }) => {
    const floor = openByHand(directory)
    const total = orders(quick)
    let number = 0
    const order = () => ({ id: randomUUID(), sku: 'hot', buyer: buyerOf(number++), quantity: 1 })
    return {
      async run() {
        const latencies = recordLatencies()
        const value = await perSecond(total, async () => {
          for (let done = 0; done < total; done += batchSize) {
            const started = performance.now()
            floor.apply(Array.from({ length: Math.min(batchSize, total - done) }, order))
            latencies.record(performance.now() - started)
          }
        })
        return { value, ...latencies.percentiles() }
      },
      close: () => floor.close(),
    }
  }
}

function headrace(environment: Readonly<Record<string, string>> = {}) {
  return shared(async ({ directory }) => {
    const { child, url } = await startNode(directory, environment)
    await post(url, 'shop.fill', '{}', 'application/json')
    return { url, pid: child.pid as number, close: () => endChild(child) }
  })
}

async function post(url: string, command: string, body: string, type: string): Promise<string> {
  const headers = { 'content-type': type, 'idempotency-key': randomUUID() }
  const response = await request(`${url}/commands/${command}`, { method: 'POST', headers, body })
  return response.body.text()
}

function requests(server: typeof fastify, connections: number, route = '/commands/order.buy', lines?: number): ContenderFactory {
  return async (workplace) => {
    const { url, pid } = await server.enter(workplace)
    const seconds = workplace.quick ? 1 : 4
    // On slow cores with 256 connections, some requests to the empty Fastify route take more than two seconds.
    const responseSecondsMax = server === fastify ? 10 : 2
    return {
      run: () => load({ url, route, connections, seconds, pid, responseSecondsMax, ...(lines === undefined ? {} : { lines }) }),
      close: () => server.leave(),
    }
  }
}

function bulk(server: typeof fastify): ContenderFactory {
  return async (workplace) => {
    const { url } = await server.enter(workplace)
    const lines = workplace.quick ? 2_000 : 50_000
    return {
      async run() {
        const run = randomUUID().slice(0, 8)
        const line = (index: number) => `{"id":"${run}-${index}","input":{"sku":"hot","buyer":"${buyerOf(index)}","quantity":1}}\n`
        const body = Array.from({ length: lines }, (_, index) => line(index)).join('')
        return perSecond(lines, async () => {
          const responseLines = (await post(url, 'order.buy', body, 'application/x-ndjson')).trimEnd().split('\n')
          const committed = responseLines.filter((line) => line.includes('"status":"committed"')).length
          if (committed !== lines) throw new Error(`${committed} of ${lines} lines were committed`)
        })
      },
      close: () => server.leave(),
    }
  }
}

/**
 * Measures how fast an app stores and then applies a large backlog of commands on disk. Then measures how long a node
 * takes to start with the resulting outcomes.
 */
async function backlog(dataDir: string, commands: number): Promise<Sample> {
  type BacklogReport = Readonly<Record<'acceptPerSecond' | 'drainPerSecond' | 'memoryMiB', number>>
  const { child, message } = await forkChild<BacklogReport>('./backlog.ts', [dataDir, String(commands)])
  await endChild(child)
  const node = await startNode(dataDir)
  await endChild(node.child)
  return { ...message, value: message.drainPerSecond, startMs: node.startMs }
}

const fastify = shared(async ({ directory }) => {
  const { child, message } = await forkChild<{ url: string }>('./fastify.ts', [directory])
  return { url: message.url, pid: child.pid as number, close: () => endChild(child) }
})
const oneFile = headrace()
const threeFiles = headrace({ BENCH_FILES: '3' })
const byNode = headrace({ HEADRACE_NO_FAST_PATH: '1' })

export default bench('embedded', {
  libraries: ['fastify', '@photostructure/sqlite'],
  comparisons: [
    comparison({
      unit: 'requests/s',
      rounds: 7,
      contenders: {
        answer: requests(fastify, 64, '/answer'),
        answerMany: requests(fastify, 256, '/answer'),
        hand: requests(fastify, 64),
        handAlone: requests(fastify, 1),
        handTransfers: requests(fastify, 50, '/commands/money.transfer'),
        orders: requests(oneFile, 64),
        ordersMany: requests(oneFile, 256),
        alone: requests(oneFile, 1),
        transfers: requests(oneFile, 50, '/commands/money.transfer'),
        lines: bulk(oneFile),
        three: requests(threeFiles, 64),
        threeMany: requests(threeFiles, 256),
      },
      figures: [
        { name: 'an empty Fastify route, 64 connections', of: 'answer' },
        { name: 'orders, 64 connections', of: 'orders' },
        { name: '… relative to the empty route', ratio: ['orders', 'answer'], goal: { atLeast: 1 } },
        { name: '… with 256 connections', ratio: ['ordersMany', 'answerMany'], goal: { atLeast: 1.4 } },
        { name: '… relative to one hand-written transaction per order', ratio: ['orders', 'hand'], goal: { atLeast: 4 } },
        { name: '… on three files, relative to the empty route', ratio: ['three', 'answer'] },
        { name: '… on three files, relative to the empty route, 256 connections', ratio: ['threeMany', 'answerMany'] },
        { name: 'CPU of an order in the edge, 64 connections', of: 'orders', take: 'edgeUs', unit: 'µs' },
        { name: 'CPU of an order in the owner, 64 connections', of: 'orders', take: 'ownerUs', unit: 'µs' },
        { name: 'CPU of a request to the empty route', of: 'answer', take: 'edgeUs', unit: 'µs' },
        { name: 'transfers, Zipf 1.5, relative to hand-written code', ratio: ['transfers', 'handTransfers'], goal: { atLeast: 6 } },
        { name: 'one caller at a time, p50', of: 'alone', take: 'p50Ms', unit: 'ms' },
        { name: '… by hand', of: 'handAlone', take: 'p50Ms', unit: 'ms' },
        { name: '… relative to hand-written code', ratio: ['alone', 'handAlone'], take: 'p50Ms', goal: { atMost: 1.5 } },
        { name: 'NDJSON, 50,000 lines in one request', of: 'lines' },
        { name: '… relative to single orders', ratio: ['lines', 'orders'], goal: { atLeast: 3 } },
      ],
    }),
    comparison({
      unit: 'requests/s',
      rounds: 7,
      contenders: {
        orders: requests(oneFile, 256),
        ordersByNode: requests(byNode, 256),
        lines: requests(oneFile, 64, '/commands/order.buy', 4),
        linesByNode: requests(byNode, 64, '/commands/order.buy', 4),
        queries: requests(oneFile, 64, '/queries/stock.left?sku=hot'),
        queriesByNode: requests(byNode, 64, '/queries/stock.left?sku=hot'),
      },
      figures: [
        { name: "the fast path over Node's HTTP: orders, 256 connections", ratio: ['orders', 'ordersByNode'], goal: pays },
        { name: '… requests of 4 lines, 64 connections', ratio: ['lines', 'linesByNode'], goal: pays },
        { name: '… cached queries, 64 connections', ratio: ['queries', 'queriesByNode'], goal: pays },
      ],
    }),
    comparison({
      unit: 'orders/s',
      contenders: {
        headrace: inProcess,
        single: byHand(1, (quick) => (quick ? 200 : 2_000)),
        batches: byHand(batchCommands, (quick) => (quick ? 2_048 : 60_000)),
      },
      figures: [
        { name: 'in process, 2,048 in flight', of: 'headrace' },
        { name: '… relative to batches of 512 by hand', ratio: ['headrace', 'batches'], goal: { atLeast: 0.6 } },
        { name: '… relative to one hand-written transaction per order', ratio: ['headrace', 'single'] },
        { name: 'one transaction by hand, p50', of: 'single', take: 'p50Ms', unit: 'ms' },
      ],
    }),
    comparison({
      unit: 'orders/s',
      rounds: 1,
      contenders: {
        backlog: ({ directory, quick }) => ({
          run: ({ index }) => backlog(path.join(directory, String(index)), quick || index < 0 ? 20_000 : 1_000_000),
        }),
      },
      figures: [
        { name: 'a backlog of a million: accepted', of: 'backlog', take: 'acceptPerSecond' },
        { name: '… drained', of: 'backlog' },
        { name: '… memory', of: 'backlog', take: 'memoryMiB', unit: 'MiB', goal: { atMost: 512 } },
        { name: 'headrace start on a million outcomes', of: 'backlog', take: 'startMs', unit: 'ms', goal: { atMost: 1_500 } },
      ],
    }),
  ],
})
