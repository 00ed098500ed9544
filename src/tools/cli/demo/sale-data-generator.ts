/**
 * Generates all data of the flash sale from one seed: the SKUs and their prices, the buyers and their balances, and
 * every order. Amounts of money are whole cents.
 */
import { createRandom } from '../../../std/random.ts'

export interface SaleOptions {
  readonly seed: number
  readonly orders: number
  readonly skus: number
  readonly buyers: number
  /** The number of orders that open the sale at once. Default: 0. */
  readonly crowd?: number
  /** The initial number of units of each SKU. If null, the SKUs share the demand of the crowd and half of the later demand. */
  readonly stock: number | null
}

export interface SalePlan {
  readonly seed: number
  readonly orders: number
  readonly items: readonly { readonly sku: string; readonly price: number; readonly stock: number }[]
  readonly wallets: readonly { readonly buyer: string; readonly balance: number }[]
  /** The SKU, buyer and quantity of each order, by order index. SKUs and buyers are stored as indexes into `items` and `wallets`. */
  readonly skuOf: Uint32Array
  readonly buyerOf: Uint32Array
  readonly quantityOf: Uint8Array
}

const quantityMax = 5
const priceMin = 199
const priceMax = 9_999

export function planSale(options: SaleOptions): SalePlan {
  const random = createRandom(options.seed)
  const { orders, skus, buyers, crowd = 0 } = options
  const averageQuantity = (1 + quantityMax) / 2
  // The stock outlasts the crowd, so that the kills interrupt orders that write.
  const unitsToSell = (crowd + (orders - crowd) / 2) * averageQuantity
  const stock = options.stock ?? Math.max(1, Math.round(unitsToSell / skus))
  const itemRandom = random.fork('items')
  const items = Array.from({ length: skus }, (_, index) => ({
    sku: `sku-${index + 1}`,
    price: itemRandom.between(priceMin, priceMax),
    stock,
  }))

  // Balances are spread around the amount that an average buyer will spend, so that a few buyers run out of money.
  const averagePrice = items.reduce((sum, item) => sum + item.price, 0) / skus
  const spending = Math.min(unitsToSell, stock * skus) * averagePrice
  const balanceMax = Math.max(priceMax, Math.round((3 * spending) / buyers))
  const walletRandom = random.fork('wallets')
  const wallets = Array.from({ length: buyers }, (_, index) => ({
    buyer: `buyer-${index + 1}`,
    balance: walletRandom.between(Math.round(balanceMax / 4), balanceMax),
  }))

  // The popularity of the SKUs follows Zipf's law, so the first SKU receives the most orders.
  const orderRandom = random.fork('orders')
  const skuOf = new Uint32Array(orders)
  const buyerOf = new Uint32Array(orders)
  const quantityOf = new Uint8Array(orders)
  for (let index = 0; index < orders; index++) {
    skuOf[index] = orderRandom.zipf(skus)
    buyerOf[index] = orderRandom.int(buyers)
    quantityOf[index] = orderRandom.between(1, quantityMax)
  }
  return { seed: options.seed, orders, items, wallets, skuOf, buyerOf, quantityOf }
}

export interface OrderInput {
  readonly sku: string
  readonly buyer: string
  readonly quantity: number
}

export function orderInput(plan: SalePlan, index: number): OrderInput {
  return {
    sku: plan.items[plan.skuOf[index] as number]?.sku ?? '',
    buyer: plan.wallets[plan.buyerOf[index] as number]?.buyer ?? '',
    quantity: plan.quantityOf[index] as number,
  }
}

/** Returns the order's Idempotency-Key. */
export function orderId(index: number): string {
  return `order-${index}`
}

/** Returns null if the id does not belong to any order of the sale. */
export function orderIndex(plan: SalePlan, id: string): number | null {
  const match = /^order-(0|[1-9]\d*)$/.exec(id)
  const index = match === null ? Number.NaN : Number(match[1])
  return index < plan.orders ? index : null
}
