/**
 * Measures 10,000 watchers of the shop's stock, which are spread over one product or over 1,000. After each turn, every
 * watcher must have the result of a fresh query.
 *
 * - The lag runs from the outcome of an order until a watcher has a result that includes the order.
 * - The memory is the growth of the resident memory of a new node, because a process keeps the memory that earlier
 *   watchers have used. It includes garbage, and leaves out the kernel's socket buffers.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { clientOf, inParallel, openLoop, recordWaits } from './driver/loops.ts'
import { openWatchers, stockOf, type Watchers } from './driver/watchers.ts'
import { sendLoad } from './driver/wrk.ts'
import { type Bench, type Contender, type Context, group, type Sample } from './harness.ts'
import { postgresAt, type Store, storeInPostgres, verified } from './servers/databases.ts'
import { residentBytes, startNode, type Target } from './servers/processes.ts'
import { ordersOf, shop } from './shop/workload.ts'

const changesPerSecond = 20
const environment = { BENCH_LIVE: '1' }

const watcherCount = ({ quick }: Context): number => (quick ? 1_000 : 10_000)

const watched = (node: Target, keys: number, measure: (turn: Context, watchers: Watchers) => Promise<Sample>): Contender =>
  verified(node.store, async (turn) => {
    const watchers = await openWatchers(turn, node.url, watcherCount(turn), keys)
    const sample = await measure(turn, watchers)
    await watchers.verify()
    return sample
  })

const lag = (node: Target, keys: number): Contender =>
  watched(node, keys, async (turn, watchers) => {
    const order = clientOf([node])
    const lags = recordWaits()
    const products = new Map<string, { readonly initial: number; readonly acknowledgedAt: number[] }>()
    await inParallel(keys, 8, async (key) =>
      products.set(`s${key + 1}`, { initial: await stockOf(node.url, `s${key + 1}`), acknowledgedAt: [] }),
    )
    watchers.onChange = (sku, before, left) => {
      const { initial = 0, acknowledgedAt = [] } = products.get(sku) ?? {}
      const now = performance.now()
      for (let number = initial - before; number < initial - left; number++) lags.record(now - (acknowledgedAt[number] ?? now))
    }
    const change = async (number: number): Promise<void> => {
      const sku = `s${(number % keys) + 1}`
      await order({ sku, buyer: 'b1', quantity: 1 })
      products.get(sku)?.acknowledgedAt.push(performance.now())
    }
    await sleep(1_000)
    await openLoop(turn, changesPerSecond, change, () => sleep(turn.seconds(10) * 1_000))
    await sleep(1_000)
    await watchers.verify()
    const { maxMs, p99Ms } = lags.read()
    return { value: maxMs, p99Ms }
  })

const loadOn = (keys: number) => ({ requests: ordersOf(keys), connections: 256, seconds: 4 })

const alone = (node: Target, keys: number): Contender => verified(node.store, (turn) => sendLoad(turn, node, loadOn(keys)))

const beside = (node: Target, keys: number): Contender =>
  watched(node, keys, async (turn, watchers) => {
    const startedAt = performance.now()
    const { value } = await sendLoad(turn, node, loadOn(keys))
    return { value, updateSeconds: (((performance.now() - startedAt) / 1_000) * watcherCount(turn)) / Math.max(1, watchers.updates) }
  })

const memory =
  (store: Store, keys: number): Contender =>
  async (turn) => {
    const { url, pid } = await startNode(turn, store, { environment })
    await inParallel(1_000, 8, (index) => stockOf(url, `s${index + 1}`))
    const before = residentBytes(pid)
    await openWatchers(turn, url, watcherCount(turn), keys)
    await sleep(1_000)
    return (residentBytes(pid) - before) / watcherCount(turn) / 1_000
  }

const header = ['10,000 watchers', 'of one key', 'of 1,000 keys']

/** Starts a node that has applied orders and served watchers, in place of a warm-up round. */
async function warmNode(context: Context): Promise<Target> {
  const node = await startNode(context, await storeInPostgres(await postgresAt(context, 1), shop), { environment })
  const watchers = await openWatchers(context, node.url, watcherCount(context), 1_000)
  await sendLoad(context, node, loadOn(1_000))
  await watchers.close()
  return node
}

const lags = group({
  warmUp: false,
  async open(context) {
    const node = await warmNode(context)
    return { one: lag(node, 1), many: lag(node, 1_000) }
  },
  report: ({ of }) => [
    [header, ['longest lag at 20 orders per second, ms', of('one'), ''], ['p99 of that lag, ms', '', of('many', 'p99Ms')]],
  ],
})

const orders = group({
  warmUp: false,
  async open(context) {
    const node = await warmNode(context)
    return { 'one-alone': alone(node, 1), 'one': beside(node, 1), 'many-alone': alone(node, 1_000), 'many': beside(node, 1_000) }
  },
  report: ({ of, ratio }) => [
    [
      header,
      ['orders over 256 connections, relative to no watchers', ratio('one', 'one-alone'), ratio('many', 'many-alone')],
      ['… seconds between two results of a watcher', of('one', 'updateSeconds'), of('many', 'updateSeconds')],
    ],
  ],
})

const memories = group({
  warmUp: false,
  async open(context) {
    const store = await storeInPostgres(await postgresAt(context, 1), shop)
    return { one: memory(store, 1), many: memory(store, 1_000) }
  },
  report: ({ of }) => [[header, ['memory of a watcher, KB', of('one'), of('many')]]],
})

export default { libraries: [], groups: { lag: lags, orders, memory: memories } } satisfies Bench
