/** Compares orders over HTTP across PostgreSQL and MariaDB with the hand-written server in two-phase-server.ts. */
import { contendersOf } from '../distance/contenders.ts'
import { secondsPerTurn } from '../distance/settings.ts'
import { endChild, forkChild, type Node, startNode } from '../embedded/child.ts'
import { type Comparison, comparison } from '../harness.ts'
import type { Goal } from '../statistics.ts'
import { buyers, type DistantShop, onDistantShop, shopApp } from './distant-shop.ts'

const connections = 256
const seconds = secondsPerTurn(3)

type StartServer = (environment: DistantShop['environment'], directory: string) => Promise<Pick<Node, 'child' | 'url'>>

const startHeadrace: StartServer = (environment, directory) => startNode(directory, environment, shopApp)

const startByHand: StartServer = async (environment) => {
  const { child, message } = await forkChild<{ url: string }>('../transactions/two-phase-server.ts', [], environment)
  return { child, url: message.url }
}

/** Each order buys one of the first `products` products, for a random buyer. `goal` applies to the ratio to two phases by hand. */
export function ordersOverHttp(title: string, products: number, goal?: Goal): Comparison {
  const serving = (start: StartServer) =>
    contendersOf({ settings: { WORKLOAD: 'shop', PRODUCTS: products, BUYERS: buyers } }, (context) =>
      onDistantShop(context, async ({ environment, readSums }) => {
        const { child, url } = await start(environment, context.directory)
        return { url, readSums, close: () => endChild(child) }
      }),
    )
  const [headrace, byHand] = [serving(startHeadrace), serving(startByHand)]
  return comparison({
    unit: 'orders/s',
    contenders: {
      'tables': headrace('/commands/order.buy', connections, seconds),
      'two-phases': byHand('/commands/order.two-phases', connections, seconds),
      'last-resource': byHand('/commands/order.last-resource', connections, seconds),
    },
    figures: [
      { name: `home in PostgreSQL and MariaDB, ${title}, ${connections} connections: tables`, of: 'tables' },
      { name: '… two phases per order by hand', of: 'two-phases' },
      { name: '… tables relative to two phases', ratio: ['tables', 'two-phases'], ...(goal === undefined ? {} : { goal }) },
      { name: '… by hand, with PostgreSQL as the last resource', of: 'last-resource' },
      { name: '… tables relative to the last resource', ratio: ['tables', 'last-resource'] },
    ],
  })
}
