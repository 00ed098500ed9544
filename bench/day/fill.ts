/**
 * Fills the shop's home database with the outcomes of orders, without running the orders. The outcomes are built by the
 * owner's real code, and written by home's real code.
 */
import { postgres } from '../../src/databases/postgres/database.ts'
import { sqlite } from '../../src/databases/sqlite/database.ts'
import type { Home, StoredOutcome } from '../../src/home/contract.ts'
import { commitOf, entryOf } from '../../test/support/home/harness.ts'
import { openHome } from '../../src/home/open.ts'
import { outcomeOf, scopedId } from '../../src/owner/outcome.ts'
import { digestOfJson } from '../../src/std/json/json-digest.ts'
import type { ShopSettings } from '../shop/shop.ts'
import { orderOf, price } from '../shop/workload.ts'

/** Hashing each input would slow down the fill, so the inputs repeat. */
const digests = Array.from({ length: 10_000 }, (_, number) => digestOfJson(orderOf(number)))

/** Opens the shop's home for the duration of `work`. No node may be running on it. */
export async function withHome<Result>(settings: ShopSettings, work: (home: Home) => Promise<Result>): Promise<Result> {
  const { BENCH_URL: url, BENCH_DATA: dataDir = '' } = settings
  const shop = url === undefined ? sqlite('shop') : postgres('shop', { url })
  const times = { databaseWaitMs: 30_000, statementTimeoutMs: 600_000, outcomeRetentionMs: 86_400_000 }
  const home = await openHome({ app: 'shop', dataDir, databases: [shop], home: 'shop', queue: null, ...times })
  try {
    return await work(home)
  } finally {
    await home.close()
  }
}

/**
 * Stores the outcomes of `count` orders in batches of `perBatch`, with the ids that `idOf` returns. `after` is the last
 * command position that home has used.
 */
export async function fill(home: Home, after: number, count: number, perBatch: number, idOf: (number: number) => string): Promise<void> {
  let committing: Promise<unknown> = Promise.resolve()
  for (let first = 0; first < count; first += perBatch) {
    const outcomes = Array.from({ length: Math.min(perBatch, count - first) }, (_, at): StoredOutcome => {
      const [number, id] = [first + at, idOf(first + at)]
      const order = { id: scopedId('order.buy', 'default', id), command: 'order.buy', digest: digests[number % digests.length] as string }
      return outcomeOf(entryOf(after + number + 1, order), { accepted: true, result: { total: price } }, Number.MAX_SAFE_INTEGER)
    })
    await committing
    committing = commitOf(home, { position: after + first + outcomes.length, outcomes })
  }
  await committing
}
