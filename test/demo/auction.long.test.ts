/** Tests the auction example on PostgreSQL, with a test app whose clock the test controls. */
import { randomUUID } from 'node:crypto'
import { getTableConfig } from 'drizzle-orm/pg-core'
import { describe, expect, it } from 'vitest'
import auction, { bid, charge, create, db, extensionMs, hourMs, list, register, reverse, show } from '../../examples/auction/app.ts'
import * as schema from '../../examples/auction/schema.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { createRandom } from '../../src/std/random.ts'
import { skipSuffix } from '../crash/disk.ts'
import { collectEvents } from '../support/apps.ts'
import { startAuction, uuidOf } from './auction.ts'

const start = Date.UTC(2030, 0, 1)
const names = ['olga', 'ann', 'bob', ...Array.from({ length: 8 }, (_, n) => `fan${n}`)]
const idOf = (name: string): string => uuidOf(names.indexOf(name))
// All users share one tenant, because tenants take turns, which would reorder concurrent bids.
const as = (name: string) => ({ caller: { id: idOf(name) } })

async function openAuction() {
  const app = await startAuction(auction, { now: () => start })
  await Promise.all(names.map((name) => app.submit(register, { name }, as(name))))
  return {
    app,
    async offer({ seconds = 86_400 } = {}): Promise<string> {
      const lotId = randomUUID()
      const details = { condition: 'used' as const, tags: ['oak'] }
      const outcome = await app.submit(create, { lotId, title: 'Chair', details, price: '0.10', step: '0.10', seconds }, as('olga'))
      expect(outcome.status).toBe('committed')
      return lotId
    },
    async bid(name: string, lotId: string, maximum: string): Promise<string> {
      const outcome = await app.submit(bid, { lotId, maximum }, as(name))
      if (outcome.status === 'committed') return `${outcome.result.leaderId === idOf(name) ? 'leads' : 'trails'} at ${outcome.result.price}`
      return outcome.status === 'rejected' ? outcome.code : JSON.stringify(outcome)
    },
    show: (lotId: string) => app.query(show, { lotId }, as('olga')),
  }
}

const noPostgres = serverMissing('postgres')

describe.skipIf(noPostgres !== null)(`the auction${skipSuffix(noPostgres)}`, () => {
  it('bids for the leader up to a secret maximum, in exact cents', async () => {
    const { offer, bid, show } = await openAuction()
    const lot = await offer()
    expect(await bid('olga', lot, '5.00')).toBe('own-lot')
    expect(await bid('ann', lot, '0.09')).toBe('too-low')
    expect(await bid('ann', lot, '9.00')).toBe('leads at 0.10')
    expect(await bid('bob', lot, '0.19')).toBe('too-low')
    expect(await bid('bob', lot, '0.20')).toBe('trails at 0.30')
    expect(await bid('bob', lot, '9.00')).toBe('trails at 9.00')
    expect(await bid('ann', lot, '9.00')).toBe('too-low')
    expect(await bid('ann', lot, '10.00')).toBe('leads at 9.00')
    expect(await bid('bob', lot.toUpperCase(), '777.77')).toBe('leads at 10.10')
    const shown = await show(lot)
    expect(shown).toMatchObject({ price: '10.10', bidCount: 5, details: { condition: 'used', tags: ['oak'] } })
    expect(shown?.bids.map(({ bidder, amount }) => `${bidder} ${amount}`)).toEqual([
      'bob 10.10',
      'ann 10.00',
      'ann 9.00',
      'bob 9.00',
      'bob 0.20',
    ])
    expect(JSON.stringify(shown)).not.toContain('777.77')
  })

  it('allows 20 bids an hour across all lots, and shows the ten best of a lot', async () => {
    const { app, offer, bid, show } = await openAuction()
    const [first, second] = [await offer(), await offer()]
    const outcomes = await Promise.all(Array.from({ length: 30 }, (_, n) => bid('ann', n % 2 === 0 ? first : second, `${n + 1}.00`)))
    expect(outcomes.filter((outcome) => outcome === 'too-many-bids')).toHaveLength(10)
    expect(await bid('bob', first, '50.00')).toMatch(/^leads/)
    await app.advance(hourMs - 1)
    expect(await bid('ann', first, '60.00')).toBe('too-many-bids')
    await app.advance(1)
    for (let n = 0; n < 10; n++) expect(await bid('ann', first, `6${n}.00`)).toBe('leads at 50.10')
    expect((await show(first))?.bids).toEqual(Array(10).fill({ bidder: 'ann', amount: '50.10' }))
  })

  it('closes a lot on time, or later after a late bid', async () => {
    const { app, offer, bid, show } = await openAuction()
    const [unwanted, wanted] = [await offer({ seconds: 60 }), await offer({ seconds: 60 })]
    await bid('ann', wanted, '1.00')
    await app.advance(59_999)
    await bid('bob', wanted, '2.00')
    await app.advance(1)
    expect(await show(unwanted)).toMatchObject({ isOpen: false, leaderId: null, bids: [] })
    await app.advance(extensionMs - 2)
    expect(await show(wanted)).toMatchObject({ isOpen: true })
    await app.advance(1)
    expect(await show(wanted)).toMatchObject({ isOpen: false, leaderId: idOf('bob'), price: '1.10' })
    expect(await bid('ann', wanted, '3.00')).toBe('not-open')
  })

  it.each([
    { first: 'pays', buyer: 'bob', charged: ['bob 1.10'] },
    { first: 'is declined', buyer: 'ann', charged: ['bob 1.10', 'ann 1.00'] },
    { first: 'gets no response', buyer: 'ann', charged: [...Array(10).fill('bob 1.10'), 'ann 1.00'] },
  ])('sells a lot to $buyer if the winner $first', async ({ first, buyer, charged }) => {
    const { app, offer, bid, show } = await openAuction()
    const calls: { id: string; text: string }[] = []
    const reversed: string[] = []
    app.replacePerform(charge, ({ id, input: { bidderId, amount, isWinner } }) => {
      calls.push({ id, text: `${names.find((name) => idOf(name) === bidderId)} ${amount}` })
      if (isWinner && first === 'gets no response') throw new Error('timed out')
      return !isWinner || first === 'pays'
    })
    app.replacePerform(reverse, ({ input }) => reversed.push(input.chargeId) > 0)
    const lot = await offer({ seconds: 60 })
    await bid('ann', lot, '1.00')
    await bid('bob', lot, '2.00')
    await app.advance(hourMs)
    expect(await show(lot)).toMatchObject({ buyerId: idOf(buyer) })
    expect(calls.map(({ text }) => text)).toEqual(charged)
    expect(reversed).toEqual(first === 'gets no response' ? [calls[0]?.id] : [])
    expect(await app.deadLetters.list()).toEqual([])
  })

  it('pages through the open lots, whose times differ only by microseconds', async () => {
    const { app, offer } = await openAuction()
    const [, ...open] = await Promise.all(Array.from({ length: 46 }, (_, n) => offer({ seconds: n === 0 ? 1 : 60 })))
    await app.advance(1_000)
    const pages: string[][] = []
    do {
      const page = await app.query(list, { after: pages.at(-1)?.at(-1) }, as('ann'))
      pages.push(page?.map(({ id }) => id) ?? [])
    } while (pages.at(-1)?.length === 20 && pages.length < 5)
    expect(pages.map(({ length }) => length)).toEqual([20, 20, 5])
    expect(pages.flat()).toEqual(open.toReversed())
    expect(await app.query(list, { after: uuidOf(0) }, as('ann'))).toBeNull()
  })

  it('sends a new price, a new lot and the end of a lot to a watcher of the list', async () => {
    const { app, offer, bid } = await openAuction()
    const lot = await offer({ seconds: 60 })
    const pages = app.watch(list, {}, as('ann'))[Symbol.asyncIterator]()
    const prices = async () => ((await pages.next()).value as readonly { price: string }[]).map(({ price }) => price)
    expect(await prices()).toEqual(['0.10'])
    await offer()
    expect(await prices()).toEqual(['0.10', '0.10'])
    await bid('ann', lot, '1.00')
    await prices()
    await bid('bob', lot, '2.00')
    expect(await prices()).toEqual(['0.10', '1.10'])
    await app.advance(60_000)
    expect(await prices()).toEqual(['0.10'])
    await pages.return?.()
  })

  it.each([
    ['early', 86_400],
    ['late', 10],
  ])('decides 300 %s bids on one lot in a few round trips, with the results of single bids', async (_when, seconds) => {
    const random = createRandom(1)
    const crowd = Array.from({ length: 300 }, (_, n) => [random.pick(names), `${n + random.int(8)}.${random.pick(['00', '05'])}`] as const)
    const [batched, single] = [await openAuction(), await openAuction()]
    const [lot, twin] = [await batched.offer({ seconds }), await single.offer({ seconds })]
    const expected: string[] = []
    for (const [name, maximum] of crowd) expected.push(await single.bid(name, twin, maximum))
    expect(new Set(expected.map((outcome) => outcome.split(' ')[0]))).toEqual(
      new Set(['leads', 'trails', 'too-low', 'too-many-bids', 'own-lot']),
    )

    const events = collectEvents('headrace:costs')
    expect(await Promise.all(crowd.map(([name, maximum]) => batched.bid(name, lot, maximum)))).toEqual(expected)
    const costs = events.flatMap(({ costs }) => costs)
    expect(costs.flatMap(({ fallbacks }) => fallbacks)).toEqual([])
    // A segment takes three or four round trips, and a busy machine may need several segments.
    expect(costs.reduce((sum, { roundTrips }) => sum + roundTrips, 0)).toBeLessThan(12)

    const rowsOf = ({ app }: typeof batched) => app.database(db).sql`
      select bidder_id, number, maximum, bids.created_at, price, leader_id, bid_count, closes_at from bids join lots on lots.id = lot_id order by number`
    expect(await rowsOf(batched)).toEqual(await rowsOf(single))
  })

  it('has the columns, indexes and foreign keys of schema.ts in schema.sql', async () => {
    const { sql } = (await startAuction(auction)).database(db)
    for (const table of Object.values(schema)) {
      const { name, columns, indexes, foreignKeys } = getTableConfig(table)
      const found = await sql<{ part: string }>`
        select concat_ws(' ', attname, replace(format_type(atttypid, atttypmod), ',', ', '), attnotnull::text, atthasdef::text) as part
          from pg_attribute where attrelid = ${name}::text::regclass and attnum > 0
        union all select indexrelid::regclass::text from pg_index where indrelid = ${name}::text::regclass and not indisprimary
        union all select conname::text from pg_constraint where conrelid = ${name}::text::regclass and contype = 'f'`
      const declared = [
        ...columns.map((column) => `${column.name} ${column.getSQLType()} ${column.notNull} ${column.hasDefault}`),
        ...indexes.map(({ config }) => config.name),
        ...foreignKeys.map((key) => key.getName()),
      ]
      expect(found.map(({ part }) => part).toSorted()).toEqual(declared.toSorted())
    }
  })
})
