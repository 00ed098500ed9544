/** Orders at a steady rate from `headrace/client`, which knows all nodes, and how long they wait. */
import { setTimeout as pause } from 'node:timers/promises'
import { createClient } from 'headrace/client'
import { buyerOf } from '../embedded/shop.ts'

/** Orders come for so long before the change, and after it, in milliseconds. */
const beforeMs = 1_500
const afterMs = 1_500

export interface Waits {
  /** The longest, in milliseconds, from when its order was due. */
  readonly worstMs: number
  readonly orders: number
  /** How many have failed, by the code of their error. */
  readonly failed: Readonly<Record<string, number>>
}

/** `change` may resolve with the moment at which the database was back: no wait counts before it. */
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
