/**
 * A child process that runs the shop app on PostgreSQL together with its callers. It submits as many orders as the
 * parent requests, and reports the throughput.
 */
import { randomUUID } from 'node:crypto'
import { buyerOf, defineShop } from '../embedded/shop.ts'
import { timedInLanes } from '../harness.ts'

const [url = '', inFlight = '1'] = process.argv.slice(2)
const { app, buy } = defineShop({ url })
const order = (number: number) => app.submit(buy, { sku: 'hot', buyer: buyerOf(number), quantity: 1 }, { id: randomUUID() })

process.on('message', (orders: number) => {
  void timedInLanes(orders, Number(inFlight), order).then((sample) => process.send?.(sample))
})
process.on('SIGTERM', () => void app.stop().then(() => process.exit()))
await app.start()
process.send?.('started')
