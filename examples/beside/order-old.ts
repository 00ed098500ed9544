/** POST /orders before the move: one transaction for each order. */
import { Prisma } from './generated/client.js'
import { prisma } from './prisma.js'

export async function orderByPrisma(customerId: string, requestId: string, item: { productId: string; quantity: number }) {
  const placed = await place(customerId, requestId, item).catch(refusalOf)
  if (typeof placed !== 'string') return { status: 201, body: { orderId: placed.id } }
  // The request may have been sent before, to this code or to the command.
  const earlier = await prisma.order.findUnique({ where: { customerId_requestId: { customerId, requestId } } })
  return earlier === null ? { status: 409, body: { error: placed } } : { status: 201, body: { orderId: earlier.id } }
}

function place(customerId: string, requestId: string, { productId, quantity }: { productId: string; quantity: number }) {
  return prisma.$transaction(
    async (tx) => {
      // Checks and decrements in one statement. To read the stock and write it back would undo the orders of other writers.
      const [product] = await tx.product.updateManyAndReturn({
        where: { id: productId, stock: { gte: quantity } },
        data: { stock: { decrement: quantity } },
      })
      if (product === undefined) return (await tx.product.count({ where: { id: productId } })) === 0 ? 'product-unknown' : 'sold-out'
      return tx.order.create({ data: { customerId, productId, requestId, quantity, price: product.price } })
    },
    { maxWait: 10_000, timeout: 10_000 },
  )
}

function refusalOf(error: unknown): string {
  const code = error instanceof Prisma.PrismaClientKnownRequestError ? error.code : null
  if (code === 'P2002') return 'placed-already'
  if (code === 'P2003') return 'customer-unknown'
  throw error
}
