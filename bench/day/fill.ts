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
import { buyerOf, buyers, postgresSchema, schemas } from '../embedded/shop.ts'

/** The location of the shop's data: a data directory and, if `url` is set, the PostgreSQL database that is used as home. */
export interface Place {
  readonly dataDir: string
  readonly url?: string | undefined
}

export const orderOf = (number: number) => ({ sku: 'hot', buyer: buyerOf(number), quantity: 1 })
const digests = Array.from({ length: buyers }, (_, number) => digestOfJson(orderOf(number)))

/** Returns the result of `work`, and calls `close` afterwards, even if `work` fails. */
export async function closing<T>(work: Promise<T>, close: () => Promise<unknown>): Promise<T> {
  try {
    return await work
  } finally {
    await close()
  }
}

export function homeAt({ dataDir, url }: Place): Promise<Home> {
  const shop =
    url === undefined ? sqlite('shop', { schema: Object.values(schemas).join('\n') }) : postgres('shop', { url, schema: postgresSchema })
  const times = { databaseWaitMs: 30_000, statementTimeoutMs: 600_000, outcomeRetentionMs: 86_400_000 }
  return openHome({ app: 'bench', dataDir, databases: [shop], home: 'shop', queue: null, ...times })
}

/**
 * Stores the outcomes of `count` orders in batches of `perBatch`, with the ids that `idOf` returns. `after` is the last
 * command position that home has used. Returns the new last position.
 */
export async function fill(home: Home, after: number, count: number, perBatch: number, idOf: (number: number) => string): Promise<number> {
  let committing: Promise<unknown> = Promise.resolve()
  for (let first = 0; first < count; first += perBatch) {
    const outcomes = Array.from({ length: Math.min(perBatch, count - first) }, (_, at): StoredOutcome => {
      const [number, id] = [first + at, idOf(first + at)]
      const order = { id: scopedId('order.buy', 'default', id), command: 'order.buy', digest: digests[number % buyers] as string }
      return outcomeOf(entryOf(after + number + 1, order), { accepted: true, result: { order: id } }, Number.MAX_SAFE_INTEGER)
    })
    await committing
    committing = commitOf(home, { position: after + first + outcomes.length, outcomes })
  }
  await committing
  return after + count
}
