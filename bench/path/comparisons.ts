/**
 * Compares Headrace's write path on database servers with the code that users would write by hand. All servers are
 * started for the benchmark on this machine. They use their default durability, so every commit waits for the disk.
 */
import { randomUUID } from 'node:crypto'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { comparison, type ContenderFactory, timedInLanes } from '../harness.ts'
import { openByHand } from './by-hand.ts'
import { enter, leave, place } from './servers.ts'
import { buyerOf, defineShop, type Order } from './shop.ts'

const batchCommands = 512
const inFlight = 4 * batchCommands
const connections = 20

interface Keys {
  readonly skus: readonly string[]
}
const hot: Keys = { skus: ['hot'] }
const uniform: Keys = { skus: Array.from({ length: 100_000 }, (_, index) => `sku-${index}`) }

function orderOf({ skus }: Keys, number: number): Order {
  return { id: randomUUID(), sku: skus[(number * 7_919) % skus.length] as string, buyer: buyerOf(number), quantity: 1 }
}

function throughHeadrace(keys: Keys, across: boolean): ContenderFactory {
  return async ({ directory, quick }) => {
    await enter()
    const { shopUrl, bankUrl } = await place(keys.skus, across)
    const shop = postgres('shop', { url: shopUrl })
    const { app, buy } = defineShop(directory, shop, across ? mysql('bank', { url: bankUrl }) : shop)
    await app.start()
    const orders = quick ? 1_000 : 40_000
    return {
      run: () =>
        timedInLanes(orders, inFlight, async (number) => {
          const { id, ...input } = orderOf(keys, number)
          const { status } = await app.submit(buy, input, { id })
          if (status !== 'committed') throw new Error(`an order was ${status}`)
        }),
      async close() {
        await app.stop()
        await leave()
      },
    }
  }
}

function byHand(keys: Keys, across: boolean, batchSize: number): ContenderFactory {
  return async ({ quick }) => {
    await enter()
    const hand = await openByHand(await place(keys.skus, across))
    const orders = batchSize > 1 ? (quick ? 1_024 : 40_960) : quick ? 100 : 3_000
    return {
      async run() {
        const measured = await timedInLanes(orders / batchSize, batchSize > 1 ? 1 : connections, (number) => {
          const batch = Array.from({ length: batchSize }, (_, index) => orderOf(keys, number * batchSize + index))
          return batchSize > 1 ? hand.batch(batch) : hand.single(batch[0] as Order)
        })
        return { ...measured, value: measured.value * batchSize }
      },
      async close() {
        await hand.close()
        await leave()
      },
    }
  }
}

function hotRow(where: string, across: boolean) {
  return comparison({
    unit: 'orders/s',
    contenders: {
      headrace: throughHeadrace(hot, across),
      single: byHand(hot, across, 1),
      batches: byHand(hot, across, batchCommands),
    },
    figures: [
      { name: `hot row, ${where}`, of: 'headrace' },
      { name: `… ${across ? 'two phases' : 'one transaction'} per order by hand, ${connections} connections`, of: 'single' },
      { name: `… batches of ${batchCommands} by hand`, of: 'batches' },
      { name: '… relative to single orders by hand', ratio: ['headrace', 'single'], goal: { atLeast: 40 } },
      { name: '… relative to batches by hand', ratio: ['headrace', 'batches'], goal: { atLeast: across ? 0.7 : 0.75 } },
    ],
  })
}

function manyKeys(where: string, across: boolean) {
  return comparison({
    unit: 'orders/s',
    contenders: { headrace: throughHeadrace(uniform, across), single: byHand(uniform, across, 1) },
    figures: [
      { name: `100,000 keys, ${where}`, of: 'headrace' },
      { name: `… by hand, ${connections} connections`, of: 'single' },
      { name: '… relative to single orders by hand', ratio: ['headrace', 'single'], goal: { atLeast: 8 } },
    ],
  })
}

const across = 'PostgreSQL and MariaDB'

export const pathComparisons = [hotRow('PostgreSQL', false), hotRow(across, true), manyKeys('PostgreSQL', false), manyKeys(across, true)]
