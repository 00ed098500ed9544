/** The ways in which buyers arrive. Each load ends only when all of its orders have a reply. */
import { setTimeout as sleep } from 'node:timers/promises'
import { Buyer, type Checkout, type Order, type Reply } from './buyer.ts'

/** The most connections that a steady stream opens. This leaves some of 20,000 file descriptors for other uses. */
const streamConnectionsMax = 19_000

/**
 * All buyers connect and order at once, and nobody resends. Returns the replies in the order in which the orders were
 * written to their sockets, and the time from the first connection attempt to the last reply.
 */
export async function orderAtOnce(checkout: Checkout, count: number, order: Order): Promise<{ replies: Reply[]; ms: number }> {
  const buyers = Array.from({ length: count }, () => new Buyer(checkout))
  const startedAt = performance.now()
  let sent = 0
  const orderOnce = async (buyer: Buyer) => {
    let rank = count
    const reply = await buyer.order(order, () => (rank = sent++))
    return { rank, reply }
  }
  try {
    const results = await Promise.all(buyers.map(orderOnce))
    const ms = performance.now() - startedAt
    return { replies: results.sort((a, b) => a.rank - b.rank).map(({ reply }) => reply), ms }
  } finally {
    for (const buyer of buyers) buyer.leave()
  }
}

/** Runs `work` while each buyer sends its next order as soon as it has any reply. `work` starts when every buyer has had a reply. */
export async function whileResending<Result>(
  checkout: Checkout,
  count: number,
  order: Order,
  work: () => Promise<Result>,
): Promise<Result> {
  const buyers = Array.from({ length: count }, () => new Buyer(checkout))
  let isOver = false
  const firstReplies = buyers.map((buyer) => buyer.order(order))
  const resend = async (buyer: Buyer, index: number): Promise<void> => {
    await firstReplies[index]
    while (!isOver) await buyer.order(order)
  }
  try {
    const working = Promise.all(firstReplies)
      .then(work)
      .finally(() => (isOver = true))
    const [result] = await Promise.all([working, Promise.all(buyers.map(resend))])
    return result
  } finally {
    isOver = true
    for (const buyer of buyers) buyer.leave()
  }
}

/** Returns the committed orders per second during the next `ms` milliseconds. */
export async function commitRate(checkout: Checkout, ms: number, signal: AbortSignal): Promise<number> {
  const [startedAt, before] = [performance.now(), checkout.acknowledged]
  await sleep(ms, undefined, { signal })
  return ((checkout.acknowledged - before) * 1_000) / (performance.now() - startedAt)
}

/**
 * Sends `perSecond` orders until `work` ends, however slowly the server replies. An order that finds no free connection
 * is left out, so `offered` is the rate that was really sent.
 */
export async function whileStreaming<Result>(
  checkout: Checkout,
  perSecond: number,
  order: Order,
  work: () => Promise<Result>,
): Promise<{ result: Result; offered: number }> {
  const buyers: Buyer[] = []
  const idle: Buyer[] = []
  const errors: unknown[] = []
  const startedAt = performance.now()
  let [due, sent] = [0, 0]
  const sendDueOrders = (): void => {
    for (const dueNow = ((performance.now() - startedAt) / 1_000) * perSecond; due < dueNow; due++) {
      if (idle.length === 0 && buyers.length === streamConnectionsMax) continue
      const buyer = idle.pop() ?? (buyers[buyers.push(new Buyer(checkout)) - 1] as Buyer)
      void buyer
        .order(order, () => sent++)
        .catch((error: unknown) => errors.push(error))
        .then(() => idle.push(buyer))
    }
  }
  const timer = setInterval(sendDueOrders, 2)
  try {
    const result = await work().finally(() => clearInterval(timer))
    const offered = (sent * 1_000) / (performance.now() - startedAt)
    while (idle.length < buyers.length) await sleep(20)
    if (errors.length > 0) throw errors[0]
    return { result, offered }
  } finally {
    for (const buyer of buyers) buyer.leave()
  }
}
