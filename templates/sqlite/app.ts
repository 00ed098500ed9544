import { accept, command, defineApp, query, reject, table } from 'headrace'
import { z } from 'zod'
import { shop } from './database.ts'

type Item = { sku: string; units: number }
type Order = { number: number; sku: string; buyer: string; units: number }

const stock = table<Item>(shop, 'stock').key('sku')
const orders = table<Order>(shop, 'orders').key('number')

const sku = z.string().min(1).max(64)
const units = z.int().min(1).max(1_000_000)

export const add = command('stock.add', {
  input: z.object({ sku, units }),
  key: ({ sku }) => sku,
  tables: { stock },
  run({ input, tables: { stock } }) {
    // This inserts the row, or adds to its units if the row exists.
    stock.upsert(input, { add: ['units'] })
    return accept()
  },
})

export const buy = command('order.buy', {
  input: z.object({ sku, buyer: z.string().min(1).max(64), units }),
  // Commands with the same key are applied in the order of their arrival.
  key: ({ sku }) => sku,
  tables: { stock, orders },
  // Headrace may call run more than once, so run must do nothing but use its tables and return.
  async run({ input, position, tables: { stock, orders } }) {
    const item = await stock.get(input.sku)
    if (item === null || item.units < input.units) return reject('sold-out')
    // Both writes happen or neither, and only once for each Idempotency-Key.
    stock.add(input.sku, { units: -input.units })
    orders.insert({ number: position, ...input })
    return accept({ order: position })
  },
})

export const left = query('stock.left', {
  input: z.object({ sku }),
  tables: { stock },
  // Clients can watch the result, and all callers share it. If a result depends on the caller, write live: true.
  live: 'public',
  async load({ sku }, { stock }) {
    const item = await stock.get(sku)
    return { sku, units: item?.units ?? 0 }
  },
})

export default defineApp({ name: 'my-shop', commands: [add, buy], queries: [left] })
