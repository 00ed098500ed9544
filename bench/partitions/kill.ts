/** Measures the waits of callers while the owner of one partition is killed. A wait counts from the time at which the order was due. */
import { setTimeout as pause } from 'node:timers/promises'
import { createClient } from 'headrace/client'
import { recordLatencies, type Round, type Sample } from '../harness.ts'
import { products, type Shop } from './shop.ts'

export const killPartitions = 4
/** Orders are sent for this long before the measured period, in milliseconds. The process that the last round killed is new, and cold. */
const warmUpMs = 2_000
/** The length of the measured period without a kill, and its shortest length with a kill, in milliseconds. */
const periodMs = { steady: 2_000, killed: 1_000 }

/** The sample's `value` is the p99 of the other partitions. `victimMs` is the longest wait in the partition that is killed. */
export async function waitsDuring(mode: 'steady' | 'killed', shop: Shop, { quick, signal }: Round): Promise<Sample> {
  const perSecond = quick ? 20 : 400
  const client = createClient({ urls: [shop.url] })
  const { result: pid, position: victimPosition } = await client.owner.pid({ sku: 's1' })
  const others = recordLatencies()
  const sent: Promise<void>[] = []
  const startedAt = performance.now()
  let measuredFrom = Number.POSITIVE_INFINITY
  let victimMs = 0
  let failure: unknown
  const order = async (number: number): Promise<void> => {
    const dueAt = startedAt + (number * 1_000) / perSecond
    const product = 1 + (number % products)
    const { status, position } = await client.order.tables({ sku: `s${product}`, buyer: `b${product}`, quantity: 1 })
    if (status !== 'committed') throw new Error(`An order has the status ${status}.`)
    shop.acknowledge(1)
    if (dueAt < measuredFrom) return
    // The positions of one partition differ by multiples of the number of partitions.
    if ((position - victimPosition) % killPartitions === 0) victimMs = Math.max(victimMs, performance.now() - dueAt)
    else others.record(performance.now() - dueAt)
  }
  const sendUntil = async (isDone: () => boolean): Promise<void> => {
    while (!isDone() && failure === undefined) {
      while (sent.length <= ((performance.now() - startedAt) / 1_000) * perSecond)
        sent.push(
          order(sent.length).catch((error: unknown) => {
            failure ??= error
          }),
        )
      await pause(1, undefined, { signal })
    }
  }
  await sendUntil(() => performance.now() > startedAt + warmUpMs)
  if (mode === 'killed') process.kill(pid, 'SIGKILL')
  measuredFrom = performance.now()
  await sendUntil(() => victimMs > 0 && performance.now() > measuredFrom + periodMs[mode])
  await Promise.all(sent)
  if (failure !== undefined) throw failure
  return { value: others.percentiles().p99Ms, victimMs }
}
