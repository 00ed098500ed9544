/**
 * Measures callers with and without a flood of timers that are all due in the same millisecond. The callers and the
 * timers run the same command in the same app. After each turn, the database must contain exactly the orders of both.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { type RunningOnPostgres, verify } from '../distance/contenders.ts'
import { type ContenderFactory, type Round, recordLatencies, type Sample, shared } from '../harness.ts'
import { Callers } from './callers.ts'
import { openShop, randomOrder, storeTimers } from './shop.ts'
import { waitUntilEmpty } from './wait-until-empty.ts'

export const floodSize = 40_000
const quickFloodSize = 2_000
const warmUpMs = 1_000
const saturatingConnections = 256
const lightIntervalMs = 5
/** The due time is chosen before the timers are stored. It allows this multiple of the time that storing took in the last turn. */
const storingMargin = 1.5

/** The newest timer is applied last, so this query reads only one index entry until the flood ends. */
const newestTimerSql = 'select number from headrace.headrace_follow_up order by number desc limit 1'

/** Places orders until `isOver` returns true, and then waits for the remaining responses. `order` never rejects. */
type CallerLoad = (order: () => Promise<void>, isOver: () => boolean) => Promise<unknown>

/** Each connection sends its next order as soon as the previous order has committed. */
export const saturatingCallers: CallerLoad = (order, isOver) =>
  Promise.all(
    Array.from({ length: saturatingConnections }, async () => {
      while (!isOver()) await order()
    }),
  )

/** Orders arrive at a fixed rate, whether or not the earlier orders have committed. */
export const lightCallers: CallerLoad = async (order, isOver) => {
  const orders: Promise<void>[] = []
  for (let nextAt = performance.now(); !isOver(); nextAt += lightIntervalMs) {
    if (nextAt > performance.now()) await sleep(nextAt - performance.now())
    orders.push(order())
  }
  await Promise.all(orders)
}

interface Shop extends RunningOnPostgres {
  /** The number of orders that the database must contain. */
  orders: number
  storingMs: number
}

const sharedShop = shared(async (workplace): Promise<Shop> => ({ ...(await openShop(workplace)), orders: 0, storingMs: 2_000 }))

function onShop(run: (shop: Shop, round: Round) => Promise<Sample>): ContenderFactory {
  return async (workplace) => {
    const shop = await sharedShop.enter(workplace)
    return {
      async run(round) {
        const sample = await run(shop, round)
        verify(await shop.readSums(), shop.orders)
        return sample
      },
      close: () => sharedShop.leave(),
    }
  }
}

/** Runs the load from now on, and measures the orders that are sent between the time `from` and the end of `until`. */
async function measureCallers(shop: Shop, load: CallerLoad, from: number, until: () => Promise<unknown>) {
  const callers = new Callers(shop.url)
  const latencies = recordLatencies()
  const failures: unknown[] = []
  let orders = 0
  let isOver = false
  const order = async (): Promise<void> => {
    const isMeasured = Date.now() >= from
    const sentAt = performance.now()
    await callers.send('order.tables', randomOrder()).catch((error: unknown) => failures.push(error))
    shop.orders += 1
    if (isMeasured) latencies.record(performance.now() - sentAt)
    if (Date.now() >= from && !isOver) orders += 1
  }
  const running = load(order, () => isOver || failures.length > 0)
  try {
    await sleep(from - Date.now())
    await until()
    isOver = true
    const seconds = (Date.now() - from) / 1_000
    await running
    if (failures.length > 0) throw failures[0]
    return { orders, seconds, waits: latencies.percentiles() }
  } finally {
    isOver = true
    callers.close()
  }
}

/** Creates a contender whose value is the rate of the callers' orders. */
export function withoutFlood(load: CallerLoad, measuredSeconds: number): ContenderFactory {
  return onShop(async (shop, { quick }) => {
    const until = () => sleep(quick ? 200 : measuredSeconds * 1_000)
    const { orders, seconds, waits } = await measureCallers(shop, load, Date.now() + warmUpMs, until)
    return { value: orders / seconds, allOrders: orders / seconds, ...waits }
  })
}

/** Creates a contender whose value is the rate of the follow-ups, from their due time until the last one has committed. */
export function withFlood(load: CallerLoad): ContenderFactory {
  return onShop(async (shop, { quick, signal }) => {
    const size = quick ? quickFloodSize : floodSize
    const applied = () => waitUntilEmpty(shop.directUrl, newestTimerSql, signal)
    for (;;) {
      const startedAt = Date.now()
      const dueAt = Math.ceil(startedAt + storingMargin * shop.storingMs + warmUpMs)
      await storeTimers(shop.url, size, dueAt)
      shop.orders += size
      shop.storingMs = Date.now() - startedAt
      if (dueAt - Date.now() >= warmUpMs / 2) {
        const { orders, seconds, waits } = await measureCallers(shop, load, dueAt, applied)
        return { value: size / seconds, allOrders: (size + orders) / seconds, ...waits }
      }
      // Storing took too long to leave time for the warm-up, so discard this flood.
      await applied()
    }
  })
}
