/**
 * Sends orders at a constant rate through `headrace/client`, which is configured with the URLs of all nodes. Measures
 * how long the orders wait.
 */
import { setTimeout as pause } from 'node:timers/promises'
import { createClient } from 'headrace/client'
import { buyerOf } from '../embedded/shop.ts'

/** How long orders are sent before and after the injected fault or handover, in milliseconds. */
const beforeMs = 1_500
const afterMs = 1_500

export interface Waits {
  /** The longest wait of an order, in milliseconds from the time at which the order was scheduled to be sent. */
  readonly worstMs: number
  readonly orders: number
  /** The number of failed orders, by error code. */
  readonly failed: Readonly<Record<string, number>>
}

/**
 * Sends orders before, during and after `change`. If `change` resolves with the time at which the database became
 * available again, waits are counted only from that time.
 */
export async function orderDuring(urls: readonly string[], perSecond: number, change: () => Promise<unknown>): Promise<Waits> {
  const client = createClient({ urls })
  const startedAt = performance.now()
  let ended = false
  const failed: Record<string, number> = {}
  const sent: Promise<{ readonly dueAt: number; readonly endedAt: number }>[] = []
  const order = async (number: number) => {
    const end = await client.order.buy({ sku: 'hot', buyer: buyerOf(number), quantity: 1 }).then(
      ({ status }: { readonly status: string }) => status,
      ({ code }: { readonly code: string }) => code,
    )
    if (end !== 'committed') failed[end] = (failed[end] ?? 0) + 1
    return { dueAt: startedAt + (number * 1_000) / perSecond, endedAt: performance.now() }
  }
  const changing = pause(beforeMs)
    .then(change)
    .then((backAt) => pause(afterMs, backAt))
    .finally(() => {
      ended = true
    })
  // A failure is thrown below. Without a handler here, it would end the process before the servers are stopped.
  changing.catch(() => {})
  while (!ended) {
    while (sent.length < ((performance.now() - startedAt) / 1_000) * perSecond) sent.push(order(sent.length))
    await pause(2)
  }
  const backAt = await changing
  const from = typeof backAt === 'number' ? backAt : 0
  const all = await Promise.all(sent)
  const counted = all.filter(({ endedAt }) => endedAt > startedAt + beforeMs)
  return { worstMs: Math.max(...counted.map(({ dueAt, endedAt }) => endedAt - Math.max(dueAt, from))), orders: all.length, failed }
}
