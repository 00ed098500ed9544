/** The shop's own server. ORDERS=new sends POST /orders to Headrace; all else stays with Prisma. */
import { randomUUID } from 'node:crypto'
import { subscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { createServer, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { json } from 'node:stream/consumers'
import { z } from 'zod'
import app from './app.js'
import { orderByHeadrace } from './order-new.js'
import { orderByPrisma } from './order-old.js'
import { prisma } from './prisma.js'

const order = process.env.ORDERS === 'new' ? orderByHeadrace : orderByPrisma
const itemSchema = z.object({ productId: z.string().min(1).max(64), quantity: z.int().min(1).max(100) })

async function answer(request: IncomingMessage): Promise<{ status: number; body: unknown }> {
  const route = `${request.method} ${request.url}`
  if (route === 'GET /products') return { status: 200, body: await prisma.product.findMany({ omit: { updatedAt: true } }) }
  if (route !== 'POST /orders') return { status: 404, body: { error: 'not-found' } }

  // A real shop takes the customer from its session.
  const { customer, 'idempotency-key': requestId = randomUUID() } = request.headers
  const item = itemSchema.safeParse(await json(request).catch(() => null))
  if (typeof customer !== 'string' || !item.success) return { status: 400, body: { error: 'input-invalid' } }
  return order(customer, String(requestId), item.data)
}

const server = createServer((request, response) => {
  void answer(request)
    .catch((error: unknown) => {
      console.error(error)
      return { status: 500, body: { error: 'failed' } }
    })
    .then(({ status, body }) => response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body)))
})

subscribe('headrace:notice', (notice) => console.error(notice))
subscribe('headrace:dead-letter', (letter) => console.error(letter))

// Also with ORDERS=old: after a switch back, commands that still wait are applied.
await app.start()
await once(server.listen(Number(process.env.PORT ?? 3000), '127.0.0.1'), 'listening')
console.log(`listening on http://127.0.0.1:${(server.address() as AddressInfo).port}`)

await once(process, 'SIGTERM')
await once(server.close(), 'close')
await app.stop()
await prisma.$disconnect()
