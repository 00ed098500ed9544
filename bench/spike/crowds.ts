/** Measures what happens to a crowd that orders one product. bench/README.md states the method of each measurement. */
import { setTimeout as sleep } from 'node:timers/promises'
import { residentBytes } from '../embedded/load.ts'
import type { Round } from '../harness.ts'
import { median } from '../statistics.ts'
import { Buyer, type Order } from './buyer.ts'
import { commitRate, orderAtOnce, whileResending, whileStreaming } from './loads.ts'
import { type Measure, type Shop, warmUp } from './shop.ts'

const hotProduct = { sku: 's1' }
const scarceUnits = 1_000
const initialStock = 1_000_000_000
const bystandersOfEachKind = 8
const bystanderPauseMsMax = 200
const overloadFactor = 5

/** A quick run has a twentieth of the buyers, and of the time. */
export const scaled = (size: number, { quick }: Round): number => (quick ? size / 20 : size)

export const atOnce =
  (buyers: number): Measure =>
  async (shop, round) => {
    const { replies, ms } = await orderAtOnce(shop, scaled(buyers, round), hotProduct)
    return { value: ms / 1_000, refused: replies.filter((reply) => reply !== 'committed').length }
  }

/** Returns how many units went to orders that were not among the first. A unit is a thousandth of a product's stock. */
export const unitsOutOfTurn: Measure = async (shop, round) => {
  const units = scaled(scarceUnits, round)
  const { replies } = await orderAtOnce(shop, scaled(5_000, round), { sku: `s${100 + round.index}`, quantity: initialStock / units })
  return units - replies.slice(0, units).filter((reply) => reply === 'committed').length
}

export const resendingRate =
  (connections: number) =>
  (shop: Shop, round: Round): Promise<number> =>
    whileResending(shop, scaled(connections, round), hotProduct, () => commitRate(shop, scaled(2_000, round), round.signal))

export const kilobytesPerCaller: Measure = async (shop, round) => {
  const callers = scaled(15_000, round)
  await warmUp(shop, round)
  const before = residentBytes(shop.pid)
  const during = await whileResending(shop, callers, hotProduct, async () => residentBytes(shop.pid))
  return (during - before) / callers / 1_000
}

export const underOverload: Measure = async (shop, round) => {
  const peak = (): Promise<number> => whileResending(shop, 64, hotProduct, () => commitRate(shop, scaled(3_000, round), round.signal))
  // Small batches need longer than the usual warm-up to reach their rate.
  for (let warmUps = 0; warmUps < 2; warmUps++) await peak()
  const peakBefore = await peak()
  const third = async () => ({ rate: await commitRate(shop, scaled(20_000, round), round.signal), bytes: residentBytes(shop.pid) })
  const thirds = async () => [await third(), await third(), await third()] as const
  const { result, offered } = await whileStreaming(shop, overloadFactor * peakBefore, hotProduct, thirds)
  const [first, second, last] = result
  const rate = (first.rate + second.rate + last.rate) / 3
  const peakRate = (peakBefore + (await peak())) / 2
  return { value: rate, peakRate, ofPeak: rate / peakRate, offered: offered / peakRate, memoryGrowth: last.bytes / first.bytes }
}

async function batchesSoFar({ url }: Shop): Promise<{ readonly count: number; readonly at: number }> {
  const metrics = await (await fetch(`${url}/metrics`)).text()
  return { count: Number(/^headrace_batch_size_commands_count\S* (\d+)/m.exec(metrics)?.[1]), at: performance.now() }
}

/** Returns the median wait of bystanders that order at random moments. A wait includes the resends after a refusal. */
async function medianWaitMs(shop: Shop, order: Order, round: Round): Promise<number> {
  const endsAt = performance.now() + scaled(2_000, round)
  const waits: number[] = []
  const stroll = async (buyer: Buyer): Promise<void> => {
    // The first order is not counted, because it opens the connection.
    await buyer.order(order)
    do {
      await sleep(Math.random() * bystanderPauseMsMax)
      const sentAt = performance.now()
      while ((await buyer.order(order)) === 'refused') round.signal.throwIfAborted()
      waits.push(performance.now() - sentAt)
    } while (performance.now() < endsAt)
    buyer.leave()
  }
  await Promise.all(Array.from({ length: bystandersOfEachKind }, () => stroll(new Buyer(shop))))
  return median(waits)
}

export const bystanderWaits: Measure = (shop, round) =>
  whileResending(shop, scaled(5_000, round), { ...hotProduct, tenant: 'crowd' }, async () => {
    const before = await batchesSoFar(shop)
    const [keyMs, tenantMs] = await Promise.all([
      medianWaitMs(shop, { sku: 's2', tenant: 'crowd' }, round),
      medianWaitMs(shop, { ...hotProduct, tenant: 'bystander' }, round),
    ])
    const after = await batchesSoFar(shop)
    const batchMs = (after.at - before.at) / (after.count - before.count)
    return { value: batchMs, otherKey: keyMs / batchMs, otherTenant: tenantMs / batchMs }
  })
