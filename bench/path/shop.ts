/**
 * The shop app for the benchmarks on database servers. An order writes one stock row, one order row and one wallet row.
 * The wallets are either in a separate database or in the same database as the stock.
 */
import { accept, type App, command, type DatabaseHandle, defineApp, reject } from 'headrace'
import { z } from 'zod'

export const buyers = 10_000
export const plenty = 1_000_000_000
export const price = 5

export interface Order {
  readonly id: string
  readonly sku: string
  readonly buyer: string
  readonly quantity: number
}

export const buyerOf = (index: number): string => `buyer-${(index * 7_919) % buyers}`

/** Returns the shop's schema. `counter` is the type of an auto-incrementing primary key in the engine's SQL dialect. */
export const shopSchema = (counter: string): string =>
  `create table if not exists stock (sku varchar(64) primary key, remaining bigint not null);
   create table if not exists orders (number ${counter}, id varchar(64) not null, sku varchar(64) not null, buyer varchar(64) not null, quantity bigint not null)`
export const bankSchema = 'create table if not exists wallet (buyer varchar(64) primary key, balance bigint not null)'

const input = z.object({ sku: z.string(), buyer: z.string(), quantity: z.int().min(1).max(5) })

export function defineShop(dataDir: string, shop: DatabaseHandle, bank: DatabaseHandle) {
  const buy = command('order.buy', {
    input,
    key: ({ sku }) => sku,
    databases: { shop, bank },
    async load(batch, databases) {
      const [items, wallets] = await Promise.all([
        databases.shop.selectIn<{ sku: string; remaining: number }>(
          'stock',
          'sku',
          batch.map((order) => order.input.sku),
        ),
        databases.bank.selectIn<{ buyer: string; balance: number }>(
          'wallet',
          'buyer',
          batch.map((order) => order.input.buyer),
        ),
      ])
      return {
        items: new Map(items.map(({ sku, remaining }) => [sku, remaining])),
        wallets: new Map(wallets.map(({ buyer, balance }) => [buyer, balance])),
      }
    },
    decide({ items, wallets }, { sku, buyer, quantity }, { id }) {
      const remaining = items.get(sku) ?? 0
      const balance = wallets.get(buyer) ?? 0
      if (remaining < quantity) return reject('sold-out')
      if (balance < quantity * price) return reject('insufficient-funds')
      items.set(sku, remaining - quantity)
      wallets.set(buyer, balance - quantity * price)
      return accept({ order: id })
    },
    async save({ items, wallets }, accepted, databases) {
      await Promise.all([
        databases.shop.updateMany(
          'stock',
          'sku',
          [...items].map(([sku, remaining]) => ({ sku, remaining })),
        ),
        databases.shop.insertMany(
          'orders',
          accepted.map(({ id, input: order }) => ({ id, sku: order.sku, buyer: order.buyer, quantity: order.quantity })),
        ),
        databases.bank.updateMany(
          'wallet',
          'buyer',
          [...wallets].map(([buyer, balance]) => ({ buyer, balance })),
        ),
      ])
    },
  })
  const app: App = defineApp({ name: 'bench', dataDir, commands: [buy] })
  return { app, buy }
}
