/**
 * The flash sale of app.ts, with deliveries and a nightly report. The demo runs
 * this app, so that the console has follow-ups, a schedule and a dead letter
 * to show.
 *
 *   npx headrace start examples/flash-sale/shop.ts
 */
import { accept, command, defineApp, followUp } from 'headrace'
import { z } from 'zod'
import { buy, home, ordersDatabase, partitions, putStock, putWallet, stock, stockLeft, walletShow } from './app.ts'

const delivery = z.object({ sku: z.string().min(1).max(64), units: z.int().min(1).max(1_000_000) })

const deliver = command('stock.deliver', {
  summary: 'Add delivered units to the stock of a SKU.',
  input: delivery,
  key: ({ sku }) => sku,
  partitionBy: 'sku',
  tables: { stock },
  async run({ input: { sku, units }, tables: { stock } }) {
    const item = await stock.get(sku)
    // The goods have arrived, so a rejection would lose them. A thrown error makes a dead letter, which an operator can redrive.
    if (item === null) throw new Error(`${units} units of ${sku} arrived before the SKU was in the catalogue.`)
    stock.add(sku, { remaining: units })
    return accept({ remaining: item.remaining + units })
  },
})

const reorder = command('stock.reorder', {
  summary: 'Order more units of a SKU, which are delivered after some minutes.',
  input: delivery.extend({ minutes: z.int().min(0).max(10_000) }),
  key: ({ sku }) => sku,
  partitionBy: 'sku',
  run: ({ id, input: { sku, units, minutes } }) =>
    accept(null, { send: [followUp(deliver, { sku, units }, { afterMs: minutes * 60_000, name: `delivery:${id}` })] }),
})

const report = command('sales.report', {
  summary: 'Sum up the orders so far.',
  input: z.object({}),
  key: () => 'report',
  partitionBy: 'tenant',
  internal: true,
  databases: { ordersDatabase },
  // Without this promise, a command with SQL invalidates every live query on its database.
  writes: [],
  async run({ databases: { ordersDatabase } }) {
    const [row] = await ordersDatabase.sql`select count(*) as orders, sum(quantity * price) as revenue from orders`
    return accept({ orders: Number(row?.['orders']), revenue: Number(row?.['revenue']) })
  },
})

export default defineApp({
  name: 'flash-sale',
  home,
  partitions,
  commands: [buy, putStock, putWallet, deliver, reorder, report],
  queries: [stockLeft, walletShow],
  schedules: { 'nightly-report': { cron: '0 3 * * *', command: report, input: {} } },
})
