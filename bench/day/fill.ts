/** Gives a home of the shop the outcomes of orders, without the orders: made by the code of the owner, and written by that of home. */
import { postgres } from '../../src/databases/postgres/database.ts'
import { sqlite } from '../../src/databases/sqlite/database.ts'
import type { Home, StoredOutcome } from '../../src/home/contract.ts'
import { commitOf, entryOf } from '../../src/home/test-support/harness.ts'
import { openHome } from '../../src/home/open.ts'
import { outcomeOf, scopedId } from '../../src/owner/outcome.ts'
import { digestOfJson } from '../../src/std/json/json-digest.ts'
import { buyerOf, buyers, postgresSchema, schemas } from '../embedded/shop.ts'

/** A data directory of the shop; with a url, its home is in that database. */
export interface Place {
  readonly dataDir: string
  readonly url?: string | undefined
}

export const orderOf = (number: number) => ({ sku: 'hot', buyer: buyerOf(number), quantity: 1 })
const digests = Array.from({ length: buyers }, (_, number) => digestOfJson(orderOf(number)))

/** What `work` gives; `close` runs also when it fails. */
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

/** Orders 0 to `count`, under the ids that `idOf` gives, in batches of `perBatch`. `after` is the last position of home; returns the new one. */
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
