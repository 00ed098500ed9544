import { accept, command, defineApp, query, reject } from 'headrace'
import { z } from 'zod'
import { shop } from './database.ts'

type Stock = { sku: string; units: number }

const sku = z.string().min(1).max(64)
const units = z.int().min(1).max(1_000_000)

export const add = command('stock.add', {
  input: z.object({ sku, units }),
  key: ({ sku }) => sku,
  databases: { shop },
  async run({ input, databases: { shop } }) {
    await shop.upsertMany('stock', 'sku', [input], { add: ['units'] })
    return accept()
  },
})

export const buy = command('order.buy', {
  input: z.object({ sku, buyer: z.string().min(1).max(64), units }),
  // Commands with the same key are applied in the order in which they came.
  key: ({ sku }) => sku,
  databases: { shop },
  // Both writes happen or neither, and only once for each Idempotency-Key.
  async run({ input, position, databases: { shop } }) {
    const [stock] = await shop.selectIn<Stock>('stock', 'sku', [input.sku])
    if (stock === undefined || stock.units < input.units) return reject('sold-out')
    await shop.addMany('stock', 'sku', [{ sku: input.sku, units: -input.units }])
    await shop.insertMany('orders', [{ number: position, ...input }])
    return accept({ order: position })
  },
})

export const left = query('stock.left', {
  input: z.object({ sku }),
  databases: { shop },
  async load({ sku }, { shop }) {
    const [stock] = await shop.selectIn<Stock>('stock', 'sku', [sku])
    return { sku, units: stock?.units ?? 0 }
  },
})

export default defineApp({ name: 'my-shop', commands: [add, buy], queries: [left] })
