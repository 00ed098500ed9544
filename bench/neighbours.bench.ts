/**
 * Runs the shop and its baseline on the same tables, as an app and an existing endpoint. Both order one product, for 1,000
 * buyers. The command locks the product and then the wallet, and the endpoint locks them in the opposite order. The turn
 * fails if either side gets an error, such as a deadlock.
 */
import { type Load, sendTogether } from './driver/wrk.ts'
import { type Bench, type Contender, group } from './harness.ts'
import { postgresAt, storeInPostgres, verified } from './servers/databases.ts'
import { startBaseline, startNode, type Target } from './servers/processes.ts'
import { ordersOf, shop } from './shop/workload.ts'

const loadOf = (command: string, connections: number): Load => ({
  requests: { ...ordersOf(1, command), BUYERS: 1_000 },
  connections,
  seconds: 3,
})

const sideBySide = group({
  async open(context) {
    const store = await storeInPostgres(await postgresAt(context, 1), shop)
    const node = await startNode(context, store)
    const endpoint = [await startBaseline(context, store), loadOf('order.buy', 16)] as const
    const [tables, databases] = [[node, loadOf('order.buy', 64)] as const, [node, loadOf('order.databases', 64)] as const]
    const sending = (...loads: readonly (readonly [Target, Load])[]): Contender =>
      verified(store, async (turn) => {
        const results = await sendTogether(turn, 1, loads)
        return { value: results[0]?.value ?? 0, endpoint: results.at(-1)?.value ?? 0 }
      })
    return {
      'endpoint': sending(endpoint),
      'tables': sending(tables),
      'tables-beside': sending(tables, endpoint),
      'databases': sending(databases),
      'databases-beside': sending(databases, endpoint),
    }
  },
  report: ({ of, ratio }) => [
    [
      ['orders per second', 'alone', 'beside the endpoint', 'the endpoint, relative to alone'],
      ['`tables`', of('tables'), of('tables-beside'), ratio('tables-beside', 'endpoint', 'endpoint')],
      ['SQL', of('databases'), of('databases-beside'), ratio('databases-beside', 'endpoint', 'endpoint')],
    ],
  ],
})

export default { libraries: ['fastify', 'pg'], groups: { 'side-by-side': sideBySide } } satisfies Bench
