/**
 * A flash sale. An order reduces the stock, writes an order row and charges the
 * buyer's wallet, in three databases. It changes all three databases or none.
 * STOCK_URL, ORDERS_URL and WALLET_URL can move the databases to servers.
 *
 *   npx headrace start examples/flash-sale/app.ts
 *
 * Amounts are whole cents.
 */
import { accept, command, defineApp, query, reject, table } from 'headrace'
import { z } from 'zod'
import { databaseOf } from './databases.ts'

const stockDatabase = await databaseOf(
  'stock',
  ({ exactly }) => `create table if not exists stock (
    sku varchar(64) primary key not null,
    price bigint not null,
    remaining bigint not null
  )${exactly}`,
)

// `number` records the order in which the rows were written. `id` has no unique
// index, so that the demo can check that Headrace never applies an order twice.
// `unique` creates the index for a buyer's latest orders, in the same words on every engine.
export const ordersDatabase = await databaseOf(
  'orders',
  ({ counter, exactly }) => `create table if not exists orders (
    number ${counter},
    id varchar(128) not null,
    sku varchar(64) not null,
    buyer varchar(64) not null,
    quantity bigint not null,
    price bigint not null,
    position bigint not null,
    unique (buyer, number)
  )${exactly}`,
)

const walletDatabase = await databaseOf(
  'wallet',
  ({ exactly }) => `create table if not exists wallet (
    buyer varchar(64) primary key not null,
    balance bigint not null
  )${exactly}`,
)

type Item = { sku: string; price: number; remaining: number }
type Order = { id: string; sku: string; buyer: string; quantity: number; price: number; position: number }
type Wallet = { buyer: string; balance: number }

export const stock = table<Item>(stockDatabase, 'stock').key('sku')
const wallets = table<Wallet>(walletDatabase, 'wallet').key('buyer')
// Without a key, an insert can leave `number` to the database. A read needs the key.
const orders = table<Order>(ordersDatabase, 'orders')
const numberedOrders = table<Order & { number: number }>(ordersDatabase, 'orders').key('number')

const sku = z.string().min(1).max(64)
const buyer = z.string().min(1).max(64)
const cents = z.int().min(0).max(1_000_000_000_000)

export const buy = command('order.buy', {
  summary: 'Buy up to five of one SKU, paid from the wallet of the buyer.',
  input: z.object({ sku, buyer, quantity: z.int().min(1).max(5) }),
  // Orders for one SKU are applied in the order of their arrival.
  key: ({ sku }) => sku,
  // If the app has several partitions, the SKU selects the partition that applies the order.
  partitionBy: 'sku',
  tables: { stock, orders, wallets },
  async run({ id, position, input: { sku, buyer, quantity }, tables: { stock, orders, wallets } }) {
    const [item, wallet] = await Promise.all([stock.get(sku), wallets.get(buyer)])
    if (item === null) return reject('unknown-sku', `There is no ${sku}.`)
    if (item.remaining < quantity) return reject('sold-out', `${item.remaining} left.`)
    if (wallet === null) return reject('unknown-buyer', `${buyer} has no wallet.`)
    const total = item.price * quantity
    if (wallet.balance < total) return reject('insufficient-funds', `${total} needed, ${wallet.balance} there.`)

    stock.add(sku, { remaining: -quantity })
    wallets.add(buyer, { balance: -total })
    orders.insert({ id, sku, buyer, quantity, price: item.price, position })
    return accept({ order: id, price: item.price, total })
  },
})

export const putStock = command('stock.put', {
  summary: 'Set the price and the stock of a SKU.',
  input: z.object({ sku, price: cents, remaining: z.int().min(0).max(1_000_000_000) }),
  // This command has the same key as the orders for this SKU, so a new price applies exactly to the orders that arrive later.
  key: ({ sku }) => sku,
  partitionBy: 'sku',
  tables: { stock },
  run({ input, tables: { stock } }) {
    stock.upsert(input)
    return accept()
  },
})

export const putWallet = command('wallet.put', {
  summary: 'Set the balance of a buyer.',
  input: z.object({ buyer, balance: cents }),
  key: ({ buyer }) => buyer,
  partitionBy: 'buyer',
  tables: { wallets },
  run({ input, tables: { wallets } }) {
    wallets.upsert(input)
    return accept()
  },
})

export const stockLeft = query('stock.left', {
  summary: 'How many of a SKU are left, and at what price.',
  input: z.object({ sku }),
  tables: { stock },
  live: 'public',
  async load({ sku }, { stock }) {
    return (await stock.get(sku)) ?? { sku, price: null, remaining: 0 }
  },
})

export const walletShow = query('wallet.show', {
  summary: 'The balance of a buyer and the latest orders.',
  input: z.object({ buyer }),
  tables: { wallets, numberedOrders },
  live: 'public',
  async load({ buyer }, { wallets, numberedOrders }) {
    const wallet = await wallets.get(buyer)
    const rows = await numberedOrders.find({ buyer }, { orderBy: { number: 'desc' }, limit: 10 })
    const latest = rows.map(({ id, sku, quantity, price }) => ({ id, sku, quantity, price }))
    return { buyer, balance: wallet?.balance ?? 0, latest }
  },
})

// The home database stores ids, outcomes and waiting commands. Several nodes need a home in PostgreSQL, which HOME_DATABASE can name.
// Without that variable, home is the first SQLite file. If no database is a SQLite file, Headrace chooses the home database itself.
const homeName = process.env['HOME_DATABASE']
export const home = [ordersDatabase, stockDatabase, walletDatabase].find(({ name, engine }) =>
  homeName ? name === homeName : engine === 'sqlite',
)

// Several partitions need all three URLs to name the same PostgreSQL database.
export const partitions = Number(process.env['SALE_PARTITIONS'] ?? 1)

export default defineApp({ name: 'flash-sale', home, partitions, commands: [buy, putStock, putWallet], queries: [stockLeft, walletShow] })
