/**
 * The loads that run in this process. In a *closed loop*, each caller makes its next call when its previous call has
 * ended. In an *open loop*, calls start at a fixed rate, however slowly they end.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { createHistogram } from 'node:perf_hooks'
import { createClient } from 'headrace/client'
import type { Context } from '../harness.ts'
import type { Target } from '../servers/processes.ts'
import { orderOf } from '../shop/workload.ts'

export type Waits = { readonly p50Ms: number; readonly p99Ms: number; readonly maxMs: number }

const waitUsMax = 600_000_000

/** Creates a histogram for waits of up to ten minutes, with a resolution of one microsecond. */
export function recordWaits() {
  const histogram = createHistogram({ highest: waitUsMax })
  const at = (percentile: number): number => histogram.percentile(percentile) / 1_000
  return {
    record: (ms: number): void => histogram.record(Math.min(waitUsMax, Math.max(1, Math.round(ms * 1_000)))),
    read: (): Waits => ({ p50Ms: at(50), p99Ms: at(99), maxMs: at(100) }),
  }
}

/** Runs `work`, which must perform `count` operations, and returns the operations per second. */
export async function perSecond(count: number, work: () => Promise<unknown>): Promise<number> {
  const startedAt = performance.now()
  await work()
  return (count * 1_000) / (performance.now() - startedAt)
}

/** Makes the calls with the numbers from 0 to `count - 1` in a closed loop. */
export async function inParallel(
  count: number,
  callers: number,
  call: (number: number, caller: number) => Promise<unknown>,
): Promise<void> {
  let next = 0
  const loop = async (_: unknown, caller: number): Promise<void> => {
    while (next < count) await call(next++, caller)
  }
  await Promise.all(Array.from({ length: Math.min(callers, count) }, loop))
}

/** Like `inParallel`, and returns the calls per second. */
export const closedLoop: (...args: Parameters<typeof inParallel>) => Promise<number> = (count, callers, call) =>
  perSecond(count, () => inParallel(count, callers, call))

/** Makes calls in an open loop until `work` ends, and then waits for these calls. `dueAt` is when a call should have started. */
export async function openLoop<Result>(
  { signal }: Context,
  callsPerSecond: number,
  call: (number: number, dueAt: number) => Promise<unknown>,
  work: () => Promise<Result>,
): Promise<Result> {
  const startedAt = performance.now()
  const dueAt = (number: number): number => startedAt + (number * 1_000) / callsPerSecond
  const calls: Promise<unknown>[] = []
  const errors: unknown[] = []
  const timer = setInterval(() => {
    while (!signal.aborted && dueAt(calls.length) <= performance.now())
      calls.push(call(calls.length, dueAt(calls.length)).catch((error: unknown) => errors.push(error)))
  }, 2)
  const result = await work().finally(() => clearInterval(timer))
  await Promise.all(calls)
  if (errors.length > 0) throw new Error(`${errors.length} of ${calls.length} calls have failed.`, { cause: errors[0] })
  return result
}

/** Returns a function that orders through `headrace/client`, which knows all these nodes. It rejects unless the order commits. */
export function clientOf(nodes: readonly Target[]): (input: unknown) => Promise<void> {
  const client = createClient({ urls: nodes.map(({ url }) => url) })
  const { store } = nodes[0] as Target
  return async (input) => {
    const { status } = await client.order.buy(input)
    if (status !== 'committed') throw new Error(`An order has the status ${status}.`)
    store.acknowledged += 1
  }
}

/**
 * Orders one product in an open loop before, during and after `disturb`. Returns the waits of the orders that end after the
 * disturbance has begun. A wait counts from the order's due time, or from the time that `disturb` returns if that is later.
 */
export async function waitsAround(
  context: Context,
  nodes: readonly Target[],
  rate: number,
  disturb: () => Promise<unknown>,
): Promise<Waits> {
  const order = clientOf(nodes)
  const margin = () => sleep(context.quick ? 200 : 1_500, undefined, { signal: context.signal })
  const orders: { readonly dueAt: number; readonly endedAt: number }[] = []
  let isDisturbed = false
  const call = async (number: number, dueAt: number): Promise<void> => {
    await order(orderOf(number))
    if (isDisturbed) orders.push({ dueAt, endedAt: performance.now() })
  }
  const from = await openLoop(context, context.quick ? rate / 10 : rate, call, async () => {
    await margin()
    isDisturbed = true
    const result = await disturb()
    await margin()
    return typeof result === 'number' ? result : 0
  })
  const waits = recordWaits()
  for (const { dueAt, endedAt } of orders) waits.record(endedAt - Math.max(dueAt, from))
  return waits.read()
}
