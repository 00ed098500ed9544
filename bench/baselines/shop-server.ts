/** Serves the shop's baseline, with one transaction for each request. `order.empty` only responds. */
import { orderInput } from '../shop/input.ts'
import { openBaseline } from './open.ts'
import { accept, reject, serve } from './serve.ts'

const baseline = await openBaseline(process.env)

await serve({
  'order.buy': ({ id, body }) => baseline.order({ id, ...orderInput.parse(body) }),
  'order.last-resource': async ({ id, body }) => baseline.lastResource?.({ id, ...orderInput.parse(body) }) ?? reject('one-database'),
  'order.empty': async () => accept({ total: 0 }),
})
