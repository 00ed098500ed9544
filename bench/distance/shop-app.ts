/**
 * Implements the same order in the three forms of a command: `tables`, load/decide/save, and `run` with `databases`.
 * The database is PostgreSQL if BENCH_URL is set, and SQLite otherwise.
 */
import { accept, command, defineApp, reject, table } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { orderInput as input } from './inputs.ts'

type Item = { sku: string; price: number; remaining: number }
type Wallet = { buyer: string; balance: number }
type Order = { id: string; sku: string; buyer: string; quantity: number; price: number }

const url = process.env['BENCH_URL']
const shop = url === undefined ? sqlite('shop') : postgres('shop', { url })

export const stock = table<Item>(shop, 'stock').key('sku')
const wallets = table<Wallet>(shop, 'wallet').key('buyer')
const orders = table<Order>(shop, 'orders').key('id')

export const orderWithTables = (invalidates?: (order: { readonly sku: string }) => string[]) =>
  command('order.tables', {
    input,
    invalidates,
    key: ({ sku }) => sku,
    tables: { stock, wallets, orders },
    async run({ id, input: { sku, buyer, quantity }, tables: { stock, wallets, orders } }) {
      const item = await stock.get(sku)
      if (item === null || item.remaining < quantity) return reject('sold-out')
      const total = item.price * quantity
      const wallet = await wallets.get(buyer)
      if (wallet === null || wallet.balance < total) return reject('insufficient-funds')
      stock.add(sku, { remaining: -quantity })
      wallets.add(buyer, { balance: -total })
      orders.insert({ id, sku, buyer, quantity, price: item.price })
      return accept({ total })
    },
  })

export const withTables = orderWithTables()

export const withDecide = command('order.decide', {
  input,
  key: ({ sku }) => sku,
  databases: { shop },
  async load(batch, { shop }) {
    const skus = batch.map(({ input }) => input.sku)
    const buyers = batch.map(({ input }) => input.buyer)
    const [items, wallets] = await Promise.all([
      shop.selectIn<Item>('stock', 'sku', skus),
      shop.selectIn<Wallet>('wallet', 'buyer', buyers),
    ])
    return {
      items: new Map(items.map((item) => [item.sku, { ...item }])),
      wallets: new Map(wallets.map((wallet) => [wallet.buyer, { ...wallet }])),
    }
  },
  decide({ items, wallets }, { sku, buyer, quantity }) {
    const item = items.get(sku)
    if (item === undefined || item.remaining < quantity) return reject('sold-out')
    const total = item.price * quantity
    const wallet = wallets.get(buyer)
    if (wallet === undefined || wallet.balance < total) return reject('insufficient-funds')
    item.remaining -= quantity
    wallet.balance -= total
    return accept({ total })
  },
  async save({ items, wallets }, accepted, { shop }) {
    const remainders = [...items.values()].map(({ sku, remaining }) => ({ sku, remaining }))
    const newOrders = accepted.map(({ id, input }) => ({ id, ...input, price: (items.get(input.sku) as Item).price }))
    await Promise.all([
      shop.updateMany('stock', 'sku', remainders),
      shop.updateMany('wallet', 'buyer', [...wallets.values()]),
      shop.insertMany('orders', newOrders),
    ])
  },
})

export const withDatabases = command('order.databases', {
  input,
  key: ({ sku }) => sku,
  databases: { shop },
  async run({ id, input: { sku, buyer, quantity }, databases: { shop } }) {
    const [item] = await shop.sql<{ price: number }>`
      update stock set remaining = remaining - ${quantity} where sku = ${sku} and remaining >= ${quantity} returning price`
    if (item === undefined) return reject('sold-out')
    const total = item.price * quantity
    const [wallet] = await shop.sql`
      update wallet set balance = balance - ${total} where buyer = ${buyer} and balance >= ${total} returning balance`
    if (wallet === undefined) return reject('insufficient-funds')
    await shop.insertMany('orders', [{ id, sku, buyer, quantity, price: item.price }])
    return accept({ total })
  },
})

export default defineApp({ name: 'shop', commands: [withTables, withDecide, withDatabases] })
