/**
 * A child process that builds up a backlog of commands on disk behind a blocked key, and then unblocks the key and
 * drains the backlog. It reports both rates and its peak memory usage to the parent.
 */
import { setTimeout as pause } from 'node:timers/promises'
import { inLanes } from '../harness.ts'
import { buyerOf, defineShop } from './shop.ts'

const [dataDir = '', wanted = '0'] = process.argv.slice(2)
const commands = Number(wanted)
const { app, buy, fill, stumble } = defineShop({ dataDir, keyParkedMax: commands + 1_000, expectedWaitMsMax: 3_600_000 })
await app.start()
await app.submit(fill, {})
await app.submit(stumble, {})

let memoryMax = 0
const watch = setInterval(() => {
  memoryMax = Math.max(memoryMax, process.memoryUsage.rss())
}, 20)

const inFlight = 1_000
const acceptedAt = performance.now()
await inLanes(commands, inFlight, (number) =>
  app.enqueue(buy, { sku: 'hot', buyer: buyerOf(number), quantity: 1 }, { id: `order-${number}` }),
)
const acceptMs = performance.now() - acceptedAt
const drainedAt = performance.now()
const [deadLetter] = await app.deadLetters.list()
await app.deadLetters.drop(deadLetter?.position ?? 0)
while ((await app.status()).counts.waiting > 0) await pause(20)
const drainMs = performance.now() - drainedAt
clearInterval(watch)
await app.stop()
process.send?.({
  acceptPerSecond: (commands * 1_000) / acceptMs,
  drainPerSecond: (commands * 1_000) / drainMs,
  memoryMiB: memoryMax / 2 ** 20,
})
