/** The flash sale's order, with the stock and the orders in PostgreSQL, which is home, and the wallets in MariaDB. */
import { accept, command, defineApp, reject, table } from 'headrace'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { orderInput as input } from '../distance/inputs.ts'

type Item = { sku: string; price: number; remaining: number }
type Wallet = { buyer: string; balance: number }
type Order = { id: string; sku: string; buyer: string; quantity: number; price: number }

const shop = postgres('shop', { url: process.env['BENCH_URL'] as string })
const bank = mysql('bank', { url: process.env['BENCH_BANK_URL'] as string })

const stock = table<Item>(shop, 'stock').key('sku')
const orders = table<Order>(shop, 'orders').key('id')
const wallets = table<Wallet>(bank, 'wallet').key('buyer')

const buy = command('order.buy', {
  input,
  key: ({ sku }) => sku,
  tables: { stock, orders, wallets },
  async run({ id, input: { sku, buyer, quantity }, tables: { stock, orders, wallets } }) {
    const [item, wallet] = await Promise.all([stock.get(sku), wallets.get(buyer)])
    if (item === null || item.remaining < quantity) return reject('sold-out')
    const total = item.price * quantity
    if (wallet === null || wallet.balance < total) return reject('insufficient-funds')
    stock.add(sku, { remaining: -quantity })
    wallets.add(buyer, { balance: -total })
    orders.insert({ id, sku, buyer, quantity, price: item.price })
    return accept({ total })
  },
})

export default defineApp({ name: 'shop', home: shop, commands: [buy] })
