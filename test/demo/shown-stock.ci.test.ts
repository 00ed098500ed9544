/**
 * Checks that the cached stock of the flash sale is never stale while orders reduce the stock. A query must never show
 * more units than were left after the last acknowledged order.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { type App, defineApp, query } from '../../src/entries/index.ts'
import { afterEach, describe, expect, it } from 'vitest'
import { createRandom } from '../../src/std/random.ts'
import { buy, putStock, putWallet, stockLeft } from '../../examples/flash-sale/app.ts'
import { testSeed as seed } from '../support/random-seed.ts'
import { repeatCount } from '../support/tiers.ts'

const skus = ['hot', 'warm', 'cold']
const initial = 2_000
const buyers = 3
const orders = repeatCount({ some: 200, all: 600 })
const callers = 8
const readers = 8

const closers: (() => Promise<void>)[] = []
afterEach(async () => {
  for (const close of closers.splice(0)) await close()
})

/** Starts the flash sale app, and sets its initial stock and wallets. `shown` is the query that shows the stock. */
async function openSale(shown: typeof stockLeft): Promise<App> {
  const dataDir = mkdtempSync(path.join(tmpdir(), 'headrace-shown-'))
  const home = buy.options.tables?.['stock']?.database
  const app = defineApp({ name: 'shown-stock', home, commands: [buy, putStock, putWallet], queries: [shown], dataDir })
  closers.push(async () => {
    await app.stop()
    rmSync(dataDir, { recursive: true, force: true })
  })
  await app.start()
  for (const sku of skus) await app.submit(putStock, { sku, price: 1, remaining: initial })
  for (let buyer = 0; buyer < buyers; buyer++) await app.submit(putWallet, { buyer: `b${buyer}`, balance: 1_000_000 })
  return app
}

interface Seen {
  readonly reads: number
  /** The stale reads. Each showed more units than were left after the orders that had been acknowledged when the read began. */
  readonly tooMuch: readonly string[]
  /** For each SKU, the stock that a final query shows, and the stock that should be left according to the orders. */
  readonly ends: readonly (readonly [shown: number, left: number])[]
}

/** Places orders and queries the stock concurrently, until all orders have completed. */
async function sell(app: App, shown: typeof stockLeft, seed: number): Promise<Seen> {
  const random = createRandom(seed)
  /** The number of units in acknowledged orders, by SKU. */
  const acknowledged = new Map(skus.map((sku) => [sku, 0]))
  const tooMuch: string[] = []
  let reads = 0
  let issued = 0
  let over = false
  // Pick the SKU 'hot' for half of the requests, and a random SKU for the other half.
  const pick = (): string => (random.int(2) === 0 ? 'hot' : (skus[random.int(skus.length)] as string))
  const buying = async (): Promise<void> => {
    while (issued < orders) {
      issued += 1
      const [sku, quantity] = [pick(), 1 + random.int(3)]
      const outcome = await app.submit(buy, { sku, buyer: `b${random.int(buyers)}`, quantity })
      if (outcome.status === 'committed') acknowledged.set(sku, (acknowledged.get(sku) ?? 0) + quantity)
      // Pause the caller occasionally, so that the batches differ in size.
      if (random.int(4) === 0) await new Promise(setImmediate)
    }
  }
  const reading = async (): Promise<void> => {
    while (!over) {
      const sku = pick()
      const left = initial - (acknowledged.get(sku) ?? 0)
      const { remaining } = await app.query(shown, { sku })
      reads += 1
      if (remaining > left) tooMuch.push(`${sku}: shown ${remaining}, left ${left}`)
      await new Promise(setImmediate)
    }
  }
  const watching = Array.from({ length: readers }, reading)
  await Promise.all(Array.from({ length: callers }, buying))
  over = true
  await Promise.all(watching)
  const ends = await Promise.all(
    skus.map(async (sku) => [(await app.query(shown, { sku })).remaining, initial - (acknowledged.get(sku) ?? 0)] as const),
  )
  return { reads, tooMuch, ends }
}

describe('the stock that the flash sale shows', () => {
  const again = `again: HEADRACE_SEED=${seed} npx vitest run test/demo/shown-stock.ci.test.ts`

  it('never exceeds the stock that was left after the last acknowledged order', async () => {
    const { reads, tooMuch, ends } = await sell(await openSale(stockLeft), stockLeft, seed)
    expect(tooMuch, again).toEqual([])
    for (const [displayed, left] of ends) expect(displayed, again).toBe(left)
    expect(reads).toBeGreaterThan(orders)
  })

  it('is stale if the query has a key that no order invalidates', async () => {
    const key = (input: unknown): string => JSON.stringify(input)
    const forgetful = query('stock.left', { ...stockLeft.definition, live: false, key }) as typeof stockLeft
    const { tooMuch } = await sell(await openSale(forgetful), forgetful, seed)
    expect(tooMuch.length, again).toBeGreaterThan(0)
  })
})
