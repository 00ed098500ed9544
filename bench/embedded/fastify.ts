/**
 * A baseline Fastify server without Headrace, which runs as a child process. One route responds without doing any work.
 * The other routes run one transaction per request.
 */
import { fastify } from 'fastify'
import { openByHand, type Order } from './by-hand.ts'

const byHand = openByHand(process.argv[2] as string)
const server = fastify()
server.post('/answer', async (request, reply) => {
  const { sku, buyer } = request.body as Order
  return reply
    .type('application/json')
    .send(`{"id":"k","command":"order.buy","status":"committed","position":1,"result":{"order":"${sku}-${buyer}"}}`)
})
server.post('/commands/order.buy', async (request, reply) => {
  const id = request.headers['idempotency-key'] as string
  return reply.type('application/json').send(byHand.apply([{ ...(request.body as Omit<Order, 'id'>), id }])[0])
})
server.post('/commands/money.transfer', async (request, reply) => {
  const id = request.headers['idempotency-key'] as string
  const input = request.body as { readonly from: number; readonly to: number; readonly amount: number }
  return reply.type('application/json').send(byHand.transfer({ ...input, id }))
})
const url = await server.listen({ host: '127.0.0.1', port: 0 })
process.on('SIGTERM', () => process.exit(0))
process.send?.({ url })
