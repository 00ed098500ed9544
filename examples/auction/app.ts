/**
 * An auction on the tables of a Drizzle schema, with proxy bids, an hourly limit, a timer that closes each lot, and a
 * charge that goes on to the second bidder if the winner does not pay.
 *
 *   npx headrace start examples/auction/app.ts
 */
import { accept, command, defineApp, type FollowUp, followUp, type IdentifyOptions, query, reject, type TableReaders } from 'headrace'
import { tableOf } from 'headrace/drizzle'
import { postgres } from 'headrace/postgres'
import { z } from 'zod'
import { requestPayments } from './payment-service.ts'
import { lower, weigh } from './prices.ts'
import * as schema from './schema.ts'

export const db = postgres('auction', { url: process.env['DATABASE_URL'] })

const users = tableOf(db, schema.users)
const lots = tableOf(db, schema.lots)
const bids = tableOf(db, schema.bids)

export const hourMs = 3_600_000
export const bidsPerHourMax = 20
/** After a bid, the lot stays open for at least this long. */
export const extensionMs = 30_000
const pageSize = 20

// PostgreSQL returns a uuid in lower case, and the handlers compare uuids as strings.
const uuid = z.uuid().toLowerCase()
const money = z.string().regex(/^(0|[1-9]\d{0,8})\.\d\d$/, 'Write an amount with two decimal places, such as "12.50".')
const person = z.object({ id: uuid })

/** A proxy in front of the app authenticates the caller and sets this header. Make sure that no request can bypass the proxy. */
const identify: IdentifyOptions = {
  headers: ['x-forwarded-user'],
  check({ headers }) {
    const { data: id } = uuid.safeParse(headers['x-forwarded-user'])
    return id === undefined ? null : { tenant: id, caller: { id } }
  },
}

const byLot = ({ lotId }: { lotId: string }): string => lotId
/** A new timer replaces the lot's previous timer, because both have the same name. */
const closeAt = (lotId: string, at: number) => followUp(close, { lotId }, { at, name: `close:${lotId}` })

export const register = command('user.register', {
  summary: 'Choose the name that other users see.',
  input: z.object({ name: z.string().min(1).max(64) }),
  caller: person,
  key: (_input, { caller }) => caller.id,
  tables: { users },
  run({ input: { name }, caller, tables: { users } }) {
    users.upsert({ id: caller.id, name })
    return accept()
  },
})

export const create = command('lot.create', {
  summary: 'Offer a lot under a new uuid, from a starting price.',
  input: z.object({
    lotId: uuid,
    title: z.string().min(1).max(200),
    details: z.object({ condition: z.enum(['new', 'used']), tags: z.array(z.string().max(32)).max(10) }),
    price: money,
    step: money.default('1.00'),
    seconds: z.int().min(1).max(604_800),
  }),
  caller: person,
  key: byLot,
  tables: { users, lots },
  async run({ input: { lotId, seconds, ...offer }, caller, acceptedAt, tables: { users, lots } }) {
    const [seller, existing] = await Promise.all([users.get(caller.id), lots.get(lotId)])
    if (seller === null) return reject('not-registered')
    if (existing !== null) return reject('lot-exists')

    const closesAt = acceptedAt + seconds * 1000
    lots.insert({ ...offer, id: lotId, sellerId: caller.id, closesAt: new Date(closesAt) })
    return accept(null, { send: [closeAt(lotId, closesAt)] })
  },
})

export const bidInput = z.object({ lotId: uuid, maximum: money })

export const bid = command('lot.bid', {
  summary: 'Name the most that you would pay. You pay only one step more than the next bidder would.',
  input: bidInput,
  caller: person,
  key: byLot,
  tables: { users, lots, bids },
  async run({ input: { lotId, maximum }, caller: { id: bidderId }, acceptedAt, tables: { users, lots, bids } }) {
    // No read locks a range, so lock the parent rows first. Without the lock on the user, two partitions or programs
    // could each count 19 bids, and each add a bid on another lot.
    const [user, lot] = await Promise.all([users.get(bidderId), lots.get(lotId)])
    if (user === null) return reject('not-registered')
    if (!lot?.isOpen || acceptedAt >= lot.closesAt.getTime()) return reject('not-open')
    if (lot.sellerId === bidderId) return reject('own-lot')

    const [[best], recent] = await Promise.all([
      bids.find({ lotId }, { orderBy: { maximum: 'desc', number: 'asc' }, limit: 1 }),
      bids.count({ bidderId, createdAt: { gt: new Date(acceptedAt - hourMs) } }),
    ])
    if (recent >= bidsPerHourMax) return reject('too-many-bids')
    const result = weigh(lot, best, { bidderId, maximum })
    if (result === null) return reject('too-low', `The price is ${lot.price}, and the step is ${lot.step}.`)

    const number = lot.bidCount + 1
    // The hourly limit compares createdAt with acceptedAt, so both must come from the same clock.
    bids.insert({ lotId, bidderId, number, maximum, createdAt: new Date(acceptedAt) })
    lots.update(lotId, { ...result, bidCount: number })

    const extendedTo = acceptedAt + extensionMs
    if (extendedTo <= lot.closesAt.getTime()) return accept(result)
    lots.update(lotId, { closesAt: new Date(extendedTo) })
    return accept(result, { send: [closeAt(lotId, extendedTo)] })
  },
})

const close = command('lot.close', {
  input: z.object({ lotId: uuid }),
  key: byLot,
  internal: true,
  tables: { lots },
  async run({ input: { lotId }, tables: { lots } }) {
    const lot = await lots.get(lotId)
    lots.update(lotId, { isOpen: false })
    if (!lot?.leaderId) return accept()
    return accept(null, { send: [followUp(charge, { lotId, bidderId: lot.leaderId, amount: lot.price, isWinner: true })] })
  },
})

const chargeInput = z.object({ lotId: uuid, bidderId: uuid, amount: money, isWinner: z.boolean() })

export const charge = command('lot.charge', {
  input: chargeInput,
  key: byLot,
  tables: { lots, bids },
  performOptions: { attempts: 10, rate: { calls: 20, seconds: 1 } },
  perform: (context) => requestPayments('/charges', context),
  async run({ input, performed: isPaid, tables: { lots, bids } }) {
    if (!isPaid) return accept(null, { send: await chargeOfSecondBidder(input, bids) })
    lots.update(input.lotId, { buyerId: input.bidderId })
    return accept()
  },
  // The service may have charged the card although no response arrived, so the charge is also reversed.
  async onPerformFailed({ id, input, tables: { bids } }) {
    const reversal = followUp(reverse, { lotId: input.lotId, chargeId: id })
    return accept(null, { send: [reversal, ...(await chargeOfSecondBidder(input, bids))] })
  },
})

/** The second bidder pays their own maximum. If they do not pay either, the lot stays unsold. */
async function chargeOfSecondBidder(
  { lotId, bidderId, isWinner }: z.infer<typeof chargeInput>,
  lotBids: TableReaders<{ bids: typeof bids }>['bids'],
): Promise<FollowUp[]> {
  if (!isWinner) return []
  const second = await lotBids.find({ lotId, bidderId: { not: bidderId } }, { orderBy: { maximum: 'desc', number: 'asc' }, limit: 1 })
  return second.map((each) => followUp(charge, { lotId, bidderId: each.bidderId, amount: each.maximum, isWinner: false }))
}

export const reverse = command('charge.reverse', {
  input: z.object({ lotId: uuid, chargeId: z.string() }),
  key: byLot,
  perform: (context) => requestPayments('/reversals', context),
  run: () => accept(),
})

export const show = query('lot.show', {
  summary: 'A lot with its ten best bids, or null. No amount is above the price, so the maximum of the leader stays secret.',
  input: z.object({ lotId: uuid }),
  tables: { users, lots, bids },
  live: 'public',
  async load({ lotId }, { users, lots, bids }) {
    const [lot, best] = await Promise.all([
      lots.get(lotId),
      bids.find({ lotId }, { orderBy: { maximum: 'desc', number: 'asc' }, limit: 10 }),
    ])
    if (lot === null) return null
    const bidders = await users.find({ id: { in: best.map(({ bidderId }) => bidderId) } })
    const names = new Map(bidders.map(({ id, name }) => [id, name]))
    return { ...lot, bids: best.map(({ bidderId, maximum }) => ({ bidder: names.get(bidderId), amount: lower(maximum, lot.price) })) }
  },
})

export const list = query('lot.list', {
  summary: 'A page of open lots, newest first. For the next page, pass the id of the last lot. Null means that this lot was deleted.',
  input: z.object({ after: uuid.optional() }),
  tables: { lots },
  live: 'public',
  async load({ after }, { lots }) {
    // JSON would cut the microseconds off createdAt, so the client sends only an id.
    const last = after === undefined ? undefined : await lots.get(after)
    if (last === null) return null
    return lots.find({ isOpen: true }, { orderBy: { createdAt: 'desc' }, limit: pageSize, after: last })
  },
})

export default defineApp({ name: 'auction', identify, commands: [register, create, bid, close, charge, reverse], queries: [show, list] })
