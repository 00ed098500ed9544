/**
 * The order app that every benchmark of the write path uses. An order reads a product and then a wallet, changes both, and
 * inserts a row. `order.buy` is written with `tables`, as the README teaches. `order.decide` and `order.databases` are
 * the same order in the two other forms of a command.
 */
import { accept, command, defineApp, followUp, query, reject, table } from 'headrace'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'
import { orderInput as input } from './input.ts'

type Item = { sku: string; price: number; remaining: number }
type Wallet = { buyer: string; balance: number }
type Order = { id: string; sku: string; buyer: string; quantity: number; price: number }

/** The settings are environment variables, because `headrace start` loads the app in processes of its own. */
export interface ShopSettings {
  /** The PostgreSQL database. Default: a SQLite file. */
  readonly BENCH_URL?: string | undefined
  /** A MariaDB database for the wallets. Only `order.buy` uses it. */
  readonly BENCH_BANK_URL?: string | undefined
  /** The data directory of an app that runs in process. */
  readonly BENCH_DATA?: string | undefined
  /** The number of partitions. The app is partitioned by product. */
  readonly BENCH_PARTITIONS?: string | undefined
  /** Adds the live query `stock.left`. It is optional because it costs every order a little. */
  readonly BENCH_LIVE?: string | undefined
}

const product = z.object({ sku: z.string() })
/** Makes a result of `stock.left` about 200 bytes long. */
const description = 'x'.repeat(160)

export function defineShop(settings: ShopSettings) {
  const { BENCH_URL: url, BENCH_BANK_URL: bankUrl, BENCH_DATA: dataDir, BENCH_PARTITIONS: partitions } = settings
  const shop = url === undefined ? sqlite('shop') : postgres('shop', { url })
  const stock = table<Item>(shop, 'stock').key('sku')
  const wallets = table<Wallet>(bankUrl === undefined ? shop : mysql('bank', { url: bankUrl }), 'wallet').key('buyer')
  const orders = table<Order>(shop, 'orders').key('id')

  const buy = command('order.buy', {
    input,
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

  const withDecide = command('order.decide', {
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

  const withDatabases = command('order.databases', {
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

  /** Stores a named timer for each order. */
  const later = command('order.later', {
    input: z.object({ at: z.int(), orders: z.array(input) }),
    key: ({ at }) => String(at),
    run: ({ id, input: { at, orders } }) =>
      accept(null, { send: orders.map((order, index) => followUp(buy, order, { at, name: `${id}:${index}` })) }),
  })

  /** Changes nothing. The position of its outcome tells the product's partition. */
  const locate = command('product.locate', { input: product, key: ({ sku }) => sku, run: () => accept() })

  const left = query('stock.left', {
    input: product,
    tables: { stock },
    live: 'public',
    load: async ({ sku }, { stock }) => ({ description, left: Number((await stock.get(sku))?.remaining) }),
  })

  const app = defineApp({
    name: 'shop',
    home: shop,
    commands: [buy, withDecide, withDatabases, partitions === undefined ? later : locate],
    queries: settings.BENCH_LIVE === undefined ? [] : [left],
    ...(partitions === undefined ? {} : { partitions: Number(partitions), partitionBy: 'sku' }),
    ...(dataDir === undefined ? {} : { dataDir }),
  })
  return { app, buy }
}
