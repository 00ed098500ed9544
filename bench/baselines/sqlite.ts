/** The baseline on SQLite, with the same driver as Headrace and `synchronous = full`. */
import path from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { type Baseline, decide, type Item, keysOf, type Order, type Wallet } from './contract.ts'
import { accept } from './serve.ts'

export function openSqlite(directory: string): Baseline {
  const database = new DatabaseSync(path.join(directory, 'shop.sqlite'))
  database.exec('pragma journal_mode = wal; pragma synchronous = full; pragma cache_size = -65536')
  const readItem = database.prepare('select * from stock where sku = ?')
  const readWallet = database.prepare('select * from wallet where buyer = ?')
  const writeItem = database.prepare('update stock set remaining = ? where sku = ?')
  const writeWallet = database.prepare('update wallet set balance = ? where buyer = ?')
  const insertOrder = database.prepare('insert into orders values (?, ?, ?, ?, ?)')

  // An error ends the benchmark, so the transaction needs no rollback.
  function apply(orders: readonly Order[]): number[] {
    database.exec('begin immediate')
    const { skus, buyers } = keysOf(orders)
    const items = skus.map((sku) => readItem.get(sku) as Item)
    const wallets = buyers.map((buyer) => readWallet.get(buyer) as Wallet)
    const { stock, balances, prices } = decide(orders, items, wallets)
    for (const [sku, remaining] of stock) writeItem.run(remaining, sku)
    for (const [buyer, balance] of balances) writeWallet.run(balance, buyer)
    for (const [index, { id, sku, buyer, quantity }] of orders.entries()) insertOrder.run(id, sku, buyer, quantity, prices[index] as number)
    database.exec('commit')
    return prices
  }

  return {
    order: async (order) => accept({ total: (apply([order])[0] as number) * order.quantity }),
    batch: async (orders) => void apply(orders),
    close: async () => database.close(),
  }
}
