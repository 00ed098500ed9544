/**
 * Measures live queries with 10,000 watchers: their lag, their memory, and what they cost the orders. The node runs under
 * `headrace start`, with PostgreSQL a millisecond away. After each turn, every watcher must have the result of a fresh
 * query. The benchmark needs the same programs as distance.bench.ts. BENCH_GROUP selects lag, memory, orders or tags.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { createClient } from 'headrace/client'
import { openOnPostgres, type StartServer, startHeadrace } from './distance/contenders.ts'
import { requirePrograms, secondsPerTurn, selectComparisons } from './distance/settings.ts'
import { shop } from './distance/workloads.ts'
import { runWrk } from './distance/wrk.ts'
import { residentBytes } from './embedded/load.ts'
import { bench, type ContenderFactory, comparison, inLanes, type Round, recordLatencies, type Sample, shared } from './harness.ts'
import type app from './watch/app.ts'
import type { Caching } from './watch/app.ts'
import { openWatchers, stockOf, type Watchers } from './watch/watchers.ts'

requirePrograms()

const watcherCount = 10_000
const changesPerSecond = 20
const appFile = new URL('./watch/app.ts', import.meta.url)
const database = { ...shop(1), setupSql: `${shop(1).setupSql}; create table banner (sku text primary key not null)` }
const nodeWith = (caching: Caching) =>
  shared((context) => openOnPostgres(database, startHeadrace(appFile, { BENCH_QUERY: caching }), context))
const nodes = { live: nodeWith('live'), key: nodeWith('key'), other: nodeWith('other'), none: nodeWith('none') }

type Measure = (url: string, watchers: Watchers, keys: number, round: Round) => Promise<Sample>

function withWatchers(count: number, keys: number, measure: Measure, caching: Caching = 'live'): ContenderFactory {
  const node = nodes[caching]
  return async (context) => {
    const { url } = await node.enter(context)
    return {
      async run(round) {
        const watchers = await openWatchers(url, count, keys)
        try {
          const sample = await measure(url, watchers, keys, round)
          await watchers.verify()
          return sample
        } finally {
          await watchers.close()
        }
      },
      close: () => node.leave(),
    }
  }
}

/** Measures for each order and each watcher the time from the order's outcome to a result that includes the order. */
const lag: Measure = async (url, watchers, keys, { quick }) => {
  const client = createClient<typeof app>({ urls: url })
  const lags = recordLatencies()
  const skus = Array.from({ length: changesPerSecond * (quick ? 1 : secondsPerTurn(10)) }, (_, index) => `s${(index % keys) + 1}`)
  const products = new Map<string, { readonly initial: number; readonly acknowledgedAt: number[] }>()
  for (const sku of new Set(skus)) products.set(sku, { initial: await stockOf(url, sku), acknowledgedAt: [] })
  let maxMs = 0
  watchers.onChange = (sku, before, left) => {
    const { initial = 0, acknowledgedAt = [] } = products.get(sku) ?? {}
    const now = performance.now()
    for (let order = initial - before; order < initial - left; order++) {
      const ms = now - (acknowledgedAt[order] ?? now)
      lags.record(ms)
      maxMs = Math.max(maxMs, ms)
    }
  }
  const order = async (sku: string, index: number): Promise<void> => {
    await sleep(1_000 + (index * 1_000) / changesPerSecond)
    await client.order.tables({ sku, buyer: 'b1', quantity: 1 })
    products.get(sku)?.acknowledgedAt.push(performance.now())
  }
  await Promise.all(skus.map(order))
  await sleep(1_000)
  await watchers.verify()
  return { value: maxMs, ...lags.percentiles() }
}

const orders: Measure = async (url, watchers, keys, { quick, signal }) => {
  const startedAt = performance.now()
  const load = { url, route: '/commands/order.tables', connections: 256, seconds: quick ? 0.2 : secondsPerTurn(5), signal }
  const { perSecond, p50Ms, p99Ms } = await runWrk({ ...load, settings: shop(keys).settings })
  return { value: perSecond, p50Ms, p99Ms, updateMs: ((performance.now() - startedAt) * watcherCount) / watchers.updates }
}

/** Returns the mean number of loads that one order causes. */
const loadsPerOrder: Measure = async (url, watchers, _keys, { quick }) => {
  const client = createClient<typeof app>({ urls: url })
  const loadCount = async (): Promise<number> => {
    await sleep(1_100)
    const metrics = await (await fetch(`${url}/metrics`)).text()
    return Number(/^headrace_query_duration_seconds_count\{query="stock.left",ok="true"\} (\d+)/m.exec(metrics)?.[1])
  }
  const [before, count] = [await loadCount(), quick ? 5 : 100]
  for (let index = 1; index <= count; index++) await client.order.tables({ sku: `s${index}`, buyer: 'b1', quantity: 1 })
  const loads = (await loadCount()) - before
  if (watchers.updates !== count) throw new Error(`${count} orders have caused ${watchers.updates} updates.`)
  return { value: loads / count }
}

/** Each round starts a new node, because a process keeps the memory that earlier watchers have used. */
function memory(keys: number, environment = {}): ContenderFactory {
  return (context) => ({
    async run() {
      let pid = 0
      const start: StartServer = async (...args) => {
        const started = await startHeadrace(appFile, environment)(...args)
        pid = started.child.pid as number
        return started
      }
      const { url, close } = await openOnPostgres(database, start, context)
      try {
        await inLanes(1_000, 8, (index) => stockOf(url, `s${index + 1}`))
        const before = residentBytes(pid)
        const watchers = await openWatchers(url, watcherCount, keys)
        await sleep(1_000)
        const after = residentBytes(pid)
        await watchers.close()
        return (after - before) / watcherCount / 1_000
      } finally {
        await close()
      }
    },
  })
}

const ordersOn = (title: string, keys: number) =>
  comparison({
    unit: 'orders/s',
    contenders: {
      alone: withWatchers(0, keys, orders),
      watched: withWatchers(watcherCount, keys, orders),
      keyed: withWatchers(watcherCount, keys, orders, 'key'),
    },
    figures: [
      { name: `orders on ${title}, without watchers`, of: 'alone' },
      { name: '… with 10,000 watchers, relative to that', ratio: ['watched', 'alone'], goal: { atLeast: 0.75 } },
      { name: '… the same with a key in place of live', ratio: ['keyed', 'alone'] },
      { name: '… time between two results of a watcher', of: 'watched', take: 'updateMs', unit: 'ms' },
    ],
  })

export default bench('watch', {
  comparisons: selectComparisons({
    lag: comparison({
      unit: 'ms',
      contenders: {
        one: withWatchers(watcherCount, 1, lag),
        many: withWatchers(watcherCount, 1_000, lag),
        keyed: withWatchers(watcherCount, 1_000, lag, 'key'),
      },
      figures: [
        { name: 'one key: longest lag of any watcher', of: 'one', goal: { atMost: 500 } },
        { name: '1,000 keys: p99 of the lag', of: 'many', take: 'p99Ms', goal: { atMost: 10 } },
        { name: '… with a key in place of live', of: 'keyed', take: 'p99Ms' },
      ],
    }),
    memory: comparison({
      unit: 'KB',
      contenders: {
        one: memory(1),
        many: memory(1_000),
        keyed: memory(1_000, { BENCH_QUERY: 'key' }),
        fastify: memory(1, { HEADRACE_NO_FAST_PATH: '1' }),
      },
      figures: [
        { name: 'memory of a watcher, one key', of: 'one', goal: { atMost: 12 } },
        { name: '… 1,000 keys', of: 'many', goal: { atMost: 12 } },
        { name: '… 1,000 keys, with a key in place of live', of: 'keyed' },
        { name: '… one key, through Fastify', of: 'fastify', goal: { atMost: 12 } },
      ],
    }),
    orders: [ordersOn('one key', 1), ordersOn('1,000 keys', 1_000)],
    tags: [
      comparison({
        unit: 'orders/s',
        contenders: {
          live: withWatchers(1_000, 1_000, orders),
          key: withWatchers(1_000, 1_000, orders, 'key'),
          other: withWatchers(0, 1_000, orders, 'other'),
          none: withWatchers(0, 1_000, orders, 'none'),
        },
        figures: [
          { name: 'orders beside a live query on their table, against invalidates', ratio: ['live', 'key'], goal: { atLeast: 0.9 } },
          { name: 'orders beside a live query on another table, against none', ratio: ['other', 'none'], goal: { atLeast: 0.97 } },
        ],
      }),
      comparison({
        unit: 'loads',
        contenders: { live: withWatchers(1_000, 1_000, loadsPerOrder) },
        figures: [{ name: 'loads for an order of one of 1,000 watched products', of: 'live', goal: { atMost: 1 } }],
      }),
    ],
  }),
})
