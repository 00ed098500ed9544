/** The one write of the shop that has moved to Headrace, on the tables that Prisma made. */
import { randomUUID } from 'node:crypto'
import { accept, command, defineApp, reject } from 'headrace'
import { postgres } from 'headrace/postgres'
import { z } from 'zod'

const shop = postgres('shop', { url: process.env.DATABASE_URL })

type Product = { id: string; price: string; stock: number }
type Order = { id: string; customerId: string; requestId: string }

export const placeOrder = command('order.place', {
  input: z.object({ customerId: z.string(), productId: z.string(), quantity: z.int().positive() }),
  key: ({ productId }) => productId,
  databases: { shop },
  constraints: { Order_customerId_fkey: 'customer-unknown' },

  // Once for a batch. selectIn locks the products, so other writers wait until the batch commits.
  async load(batch, { shop }) {
    const productIds = batch.map(({ input }) => input.productId)
    const products = await shop.selectIn<Product>('Product', 'id', productIds)
    const requests = batch.map(({ id, input }) => [input.customerId, id])
    const placed = await shop.selectIn<Order>('Order', ['customerId', 'requestId'], requests, { lock: false })
    return {
      products: new Map(products.map((product) => [product.id, product])),
      placed: new Map(placed.map((order) => [`${order.customerId} ${order.requestId}`, order.id])),
      newIds: batch.map(() => randomUUID()), // made here, since decide must be pure
    }
  },

  // For each order, in memory. The next order sees the stock that this one left.
  decide({ products, placed, newIds }, { customerId, productId, quantity }, { id }) {
    const orderId = placed.get(`${customerId} ${id}`)
    if (orderId !== undefined) return accept({ orderId, isNew: false }) // the old code has placed it
    const product = products.get(productId)
    if (product === undefined) return reject('product-unknown')
    if (product.stock < quantity) return reject('sold-out')
    product.stock -= quantity
    return accept({ orderId: newIds.shift()!, isNew: true })
  },

  // Once for a batch. Prisma fills id and updatedAt in JavaScript, so the command must write them.
  async save({ products }, accepted, { shop }) {
    const updatedAt = new Date()
    const orders = accepted.flatMap(({ id: requestId, input, result: { orderId, isNew } }) =>
      isNew ? [{ id: orderId, requestId, ...input, price: products.get(input.productId)!.price, updatedAt }] : [],
    )
    const stocks = orders.map(({ productId: id }) => ({ id, stock: products.get(id)!.stock, updatedAt }))
    await shop.insertMany('Order', orders)
    await shop.updateMany('Product', 'id', stocks)
  },
})

export default defineApp({ name: 'shop', commands: [placeOrder] })
