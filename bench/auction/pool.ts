/**
 * The bid of examples/auction as a careful team would write it without Headrace: Drizzle on a pool, and one transaction for
 * each bid. It uses the example's schema, indexes, input schema and price rules.
 *
 * Statements are prepared, and the lot is locked last. The closing time is only a column, which a sweeper would poll.
 */
import { and, asc, count, desc, eq, gt } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import { z } from 'zod'
import { bidInput, bidsPerHourMax, extensionMs, hourMs } from '../../examples/auction/app.ts'
import { weigh } from '../../examples/auction/prices.ts'
import { bids, lots, users } from '../../examples/auction/schema.ts'
import { openPool } from '../baselines/postgres.ts'
import { accept, type Outcome, reject, type Request, serve } from '../baselines/serve.ts'

const db = drizzle({ client: openPool(process.env['DATABASE_URL'] as string) })
const userId = z.uuid().toLowerCase()

function bid({ headers, body }: Request): Promise<Outcome> {
  const bidderId = userId.parse(headers['x-forwarded-user'])
  const { lotId, maximum } = bidInput.parse(body)
  const now = Date.now()
  return db.transaction(async (tx) => {
    const [user] = await tx.select({ id: users.id }).from(users).where(eq(users.id, bidderId)).for('update').prepare('user').execute()
    if (user === undefined) return reject('not-registered')
    const isRecent = and(eq(bids.bidderId, bidderId), gt(bids.createdAt, new Date(now - hourMs)))
    const [recent] = await tx.select({ count: count() }).from(bids).where(isRecent).prepare('recent').execute()
    if ((recent?.count ?? 0) >= bidsPerHourMax) return reject('too-many-bids')

    const { sellerId, price, step, bidCount, closesAt, isOpen } = lots
    const [lot] = await tx
      .select({ sellerId, price, step, bidCount, closesAt, isOpen })
      .from(lots)
      .where(eq(lots.id, lotId))
      .for('update')
      .prepare('lot')
      .execute()
    if (!lot?.isOpen || now >= lot.closesAt.getTime()) return reject('not-open')
    if (lot.sellerId === bidderId) return reject('own-lot')
    // This read cannot join the previous one, whose snapshot is older than the lock.
    const [best] = await tx
      .select({ bidderId: bids.bidderId, maximum: bids.maximum })
      .from(bids)
      .where(eq(bids.lotId, lotId))
      .orderBy(desc(bids.maximum), asc(bids.number))
      .limit(1)
      .prepare('best')
      .execute()
    const result = weigh(lot, best, { bidderId, maximum })
    if (result === null) return reject('too-low')

    const number = lot.bidCount + 1
    await tx
      .insert(bids)
      .values({ lotId, bidderId, number, maximum, createdAt: new Date(now) })
      .prepare('insert-bid')
      .execute()
    await tx
      .update(lots)
      .set({ ...result, bidCount: number, closesAt: new Date(Math.max(lot.closesAt.getTime(), now + extensionMs)) })
      .where(eq(lots.id, lotId))
      .prepare('update-lot')
      .execute()
    return accept(result)
  })
}

await serve({ 'lot.bid': bid })
