/**
 * Compares `headrace/client` with the plain `fetch` calls that users would write. Both run in one process, with the
 * same number of concurrent callers.
 */
import { createClient } from 'headrace/client'
import { endChild, startNode } from '../embedded/child.ts'
import { buyerOf, type defineShop } from '../embedded/shop.ts'
import { comparison, type ContenderFactory, shared, timedInLanes } from '../harness.ts'

const callers = 64

const shop = shared(async ({ directory }) => {
  const { child, url } = await startNode(directory)
  const client = createClient<ReturnType<typeof defineShop>['app']>({ urls: url })
  await client.shop.fill({})
  return { url, client, close: () => endChild(child) }
})
type Shop = Awaited<ReturnType<typeof shop.enter>>
interface Order {
  readonly sku: string
  readonly buyer: string
  readonly quantity: number
}

const ordering =
  (send: (shop: Shop, order: Order) => Promise<{ readonly status: string }>): ContenderFactory =>
  async (workplace) => {
    const entered = await shop.enter(workplace)
    return {
      run: () =>
        timedInLanes(workplace.quick ? 2_000 : 30_000, callers, async (number) => {
          const { status } = await send(entered, { sku: 'hot', buyer: buyerOf(number), quantity: 1 })
          if (status !== 'committed') throw new Error(`an order was ${status}`)
        }),
      close: () => shop.leave(),
    }
  }

async function fetchOrder({ url }: Shop, order: Order, signal: AbortSignal | null = null): Promise<{ readonly status: string }> {
  const response = await fetch(`${url}/commands/order.buy`, {
    method: 'POST',
    headers: { 'content-type': 'application/json', 'idempotency-key': crypto.randomUUID() },
    body: JSON.stringify(order),
    signal,
  })
  return (await response.json()) as { readonly status: string }
}

export const clients = comparison({
  unit: 'orders/s',
  contenders: {
    client: ordering(({ client }, order) => client.order.buy(order)),
    fetch: ordering((entered, order) => fetchOrder(entered, order)),
    fetchInTime: ordering((entered, order) => fetchOrder(entered, order, AbortSignal.timeout(30_000))),
  },
  figures: [
    { name: `orders of headrace/client, ${callers} callers`, of: 'client' },
    { name: '… relative to a plain fetch', ratio: ['client', 'fetch'], goal: { atLeast: 1 } },
    { name: '… relative to a fetch with a timeout', ratio: ['client', 'fetchInTime'] },
  ],
})
