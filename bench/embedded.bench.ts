/** Measures orders for one product on a SQLite file, and with them `headrace/client`. */
import { randomUUID } from 'node:crypto'
import { clientOf, closedLoop } from './driver/loops.ts'
import { runWrk, steady } from './driver/wrk.ts'
import { type Bench, type Contender, group } from './harness.ts'
import { storeInSqlite, verified } from './servers/databases.ts'
import { startBaseline, startNode } from './servers/processes.ts'
import type { OrderInput } from './shop/input.ts'
import { orderOf, ordersOf, shop } from './shop/workload.ts'

const header = ['measurement', 'result']
const hot = ordersOf(1)

const orders = group({
  async open(context) {
    const node = await startNode(context, storeInSqlite(context, shop))
    const byHand = await startBaseline(context, storeInSqlite(context, shop))
    return {
      'tables': steady(node, hot, 64),
      'by-hand': steady(byHand, hot, 64),
      'decide': steady(node, ordersOf(1, 'order.decide'), 64),
      'empty': (turn) => runWrk(turn, byHand.url, { requests: ordersOf(1, 'order.empty'), connections: 64 }),
      'lone': steady(node, hot, 1),
      'lone-by-hand': steady(byHand, hot, 1),
    }
  },
  report: ({ of, ratio }) => [
    [
      header,
      ['orders per second', of('tables')],
      ['… relative to one transaction per order', ratio('tables', 'by-hand')],
      ['… to `load`, `decide` and `save`', ratio('tables', 'decide')],
      ['… to a Fastify route that only responds', ratio('tables', 'empty')],
      ['median wait of a lone caller, ms', of('lone', 'p50Ms')],
      ['… relative to a plain transaction', ratio('lone', 'lone-by-hand', 'p50Ms')],
    ],
  ],
})

const client = group({
  async open(context) {
    const node = await startNode(context, storeInSqlite(context, shop))
    const withFetch = async (order: OrderInput): Promise<void> => {
      const headers = { 'content-type': 'application/json', 'idempotency-key': randomUUID() }
      const response = await fetch(`${node.url}/commands/order.buy`, { method: 'POST', headers, body: JSON.stringify(order) })
      if (((await response.json()) as { readonly status: string }).status === 'committed') node.store.acknowledged += 1
      else throw new Error(`An order got the status ${response.status}.`)
    }
    const ordering = (send: typeof withFetch): Contender =>
      verified(node.store, ({ quick }) => closedLoop(quick ? 200 : 8_000, 64, (number) => send(orderOf(number))))
    return { client: ordering(clientOf([node])), fetch: ordering(withFetch) }
  },
  report: ({ ratio }) => [
    [
      ['the client', 'result'],
      ['`headrace/client` with 64 callers, relative to `fetch`', ratio('client', 'fetch')],
    ],
  ],
})

export default { libraries: ['fastify'], groups: { orders, client } } satisfies Bench
