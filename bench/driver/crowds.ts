/** The loads of thousands of callers. Each load ends only when all of its orders have a reply. */
import type { Context } from '../harness.ts'
import type { Target } from '../servers/processes.ts'
import type { OrderInput } from '../shop/input.ts'
import { orderOf } from '../shop/workload.ts'
import { type Caller, openCallers, type Reply } from './caller.ts'
import { recordWaits, type Waits } from './loops.ts'

let orders = 0

/**
 * All callers connect and order at once, and nobody resends. Returns the replies in the order in which the orders were
 * written to their sockets, and the time from the first connection attempt to the last reply.
 */
export async function orderAtOnce(context: Context, target: Target, count: number, changes: Partial<OrderInput> = {}) {
  const callers = openCallers(context, target, count)
  const startedAt = performance.now()
  let sent = 0
  const orderOnce = async (caller: Caller): Promise<{ readonly rank: number; readonly reply: Reply }> => {
    let rank = count
    const reply = await caller.order({ ...orderOf(orders++), ...changes }, () => (rank = sent++))
    return { rank, reply }
  }
  const results = await Promise.all(callers.map(orderOnce))
  const seconds = (performance.now() - startedAt) / 1_000
  return { seconds, replies: results.sort((a, b) => a.rank - b.rank).map(({ reply }) => reply) }
}

export interface Resending {
  readonly callers: number
  /** Default: 1. */
  readonly products?: number
  /** Delays the measured period. It is called when every caller has had a reply. */
  readonly warmUp?: () => Promise<unknown>
  /** The measured period lasts until this ends. */
  readonly period: () => Promise<unknown>
}

/**
 * Each caller sends a new order as soon as it has any reply, and ignores `Retry-After`. Returns the commits per second in the
 * measured period, its length, and the waits of the orders that were sent in it.
 */
export async function resend(context: Context, target: Target, load: Resending): Promise<Waits & { value: number; seconds: number }> {
  const callers = openCallers(context, target, load.callers)
  const waits = recordWaits()
  let state: 'warming' | 'measuring' | 'over' = 'warming'
  const order = async (caller: Caller): Promise<void> => {
    const [sentAt, isMeasured] = [performance.now(), state === 'measuring']
    if ((await caller.order(orderOf(orders++, load.products))) === 'rejected') throw new Error('An order was rejected.')
    if (isMeasured) waits.record(performance.now() - sentAt)
  }
  const firstOrders = callers.map(order)
  const loop = async (caller: Caller, index: number): Promise<void> => {
    await firstOrders[index]
    while (state !== 'over' && !context.signal.aborted) await order(caller)
  }
  const measure = async () => {
    await Promise.all(firstOrders)
    await load.warmUp?.()
    state = 'measuring'
    const [startedAt, before] = [performance.now(), target.store.acknowledged]
    await load.period()
    const seconds = (performance.now() - startedAt) / 1_000
    return { value: (target.store.acknowledged - before) / seconds, seconds }
  }
  const [measured] = await Promise.all([measure().finally(() => (state = 'over')), Promise.all(callers.map(loop))])
  return { ...measured, ...waits.read() }
}
