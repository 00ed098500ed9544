/**
 * A *baseline* is the shop's order as a careful team would write it without Headrace, with the same driver and the same
 * durability. The primary key of the orders recognises a repeated id. A baseline stores no outcomes and has no recovery,
 * so it does less work than Headrace.
 */
import type { OrderInput } from '../shop/input.ts'
import type { Outcome } from './serve.ts'

export type Order = OrderInput & { readonly id: string }

export interface Baseline {
  /** Applies one order in a transaction of its own. */
  order(order: Order): Promise<Outcome>
  /** Like `order`, with the cheaper of the two commits across two databases. */
  lastResource?(order: Order): Promise<Outcome>
  /** Applies many orders in one transaction, and writes each row once. */
  batch(orders: readonly Order[]): Promise<void>
  close(): Promise<unknown>
}

export type Item = { sku: string; price: number | string; remaining: number | string }
export type Wallet = { buyer: string; balance: number | string }

/** Returns the products and the buyers of a batch, each once. */
export const keysOf = (orders: readonly Order[]) => ({
  skus: [...new Set(orders.map(({ sku }) => sku))],
  buyers: [...new Set(orders.map(({ buyer }) => buyer))],
})

/** Applies a batch to the rows that were read for it. Returns the new stock and balances, and the price of each order. */
export function decide(orders: readonly Order[], items: readonly Item[], wallets: readonly Wallet[]) {
  const priceOf = new Map(items.map(({ sku, price }) => [sku, Number(price)]))
  const stock = new Map(items.map(({ sku, remaining }) => [sku, Number(remaining)]))
  const balances = new Map(wallets.map(({ buyer, balance }) => [buyer, Number(balance)]))
  const prices = orders.map(({ sku, buyer, quantity }) => {
    const price = priceOf.get(sku) ?? 0
    const [remaining, balance] = [(stock.get(sku) ?? 0) - quantity, (balances.get(buyer) ?? 0) - price * quantity]
    if (remaining < 0 || balance < 0) throw new Error('A batch of the benchmark must not contain a rejected order.')
    stock.set(sku, remaining)
    balances.set(buyer, balance)
    return price
  })
  return { stock, balances, prices }
}
