/** Tests the ticket shop example with a test app, whose clock and services the test controls. */
import { expect, it, onTestFinished } from 'vitest'
import tickets, { cancel, charge, create, hold, mail, pay, refund, sales, seatMap, ticketState } from '../../examples/tickets/app.ts'
import { createTestApp } from '../../src/tools/testing/test-app.ts'

const event = 'jazz'
const holdMs = 600_000
const as = (id: string) => ({ tenant: id, caller: { id } })

async function openShop(seats: number) {
  const clock = { now: Date.UTC(2030, 0, 1) }
  const app = await createTestApp(tickets, { now: () => clock.now })
  onTestFinished(() => app.stop())
  // While the provider is down, it still makes each charge, but its responses are lost.
  const provider = { isDown: false, charges: new Map<string, string>(), refunds: [] as string[] }
  const mails: string[] = []
  app.replacePerform(charge, ({ id, input: { buyer, card } }) => {
    if (card !== 'declined') provider.charges.set(id, buyer)
    if (provider.isDown) throw new Error('The response was lost.')
    return { charge: card === 'declined' ? null : id }
  })
  app.replacePerform(refund, ({ input }) => {
    provider.refunds.push(input.charge)
    return null
  })
  app.replacePerform(mail, ({ input: { to, text } }) => {
    mails.push(`${to}: ${text}`)
    return null
  })
  await app.submit(create, { event, seats, cents: 2500 }, as('olga'))
  return {
    app,
    clock,
    provider,
    mails,
    hold: (buyer: string) => app.submit(hold, { event }, as(buyer)),
    pay: (buyer: string, card = 'visa') => app.submit(pay, { event, card }, as(buyer)),
    cancel: (user = 'olga') => app.submit(cancel, { event }, as(user)),
    states: (...buyers: string[]) => Promise.all(buyers.map((buyer) => app.query(ticketState, { event }, as(buyer)))),
  }
}

it('passes the seat of an ended hold down the waiting list, in order of arrival', async () => {
  const { app, hold, pay, states, mails } = await openShop(1)
  for (const buyer of ['cy', 'bob', 'ann']) await hold(buyer)
  await app.advance(holdMs - 1)
  expect(await states('cy', 'bob', 'ann')).toEqual(['held', 'waiting', 'waiting'])
  await app.advance(1)
  expect(await states('cy', 'bob', 'ann')).toEqual(['none', 'held', 'waiting'])
  expect(await pay('cy')).toMatchObject({ code: 'not-held' })

  await app.advance(2 * holdMs)
  expect(mails).toEqual(['bob: A ticket for jazz is now held for you.', 'ann: A ticket for jazz is now held for you.'])
  expect(await hold('cy')).toMatchObject({ result: { state: 'held' } })
})

it('gives a chosen seat to one buyer, and shows each change in the seat map', async () => {
  const { app, hold: holdAny, pay, cancel } = await openShop(2)
  const choose = (buyer: string, seat: number) => app.submit(hold, { event, seat }, as(buyer))
  const map = async () => (await app.query(seatMap, { event }, as('olga'))).map((ticket) => ticket && `${ticket.buyer} ${ticket.state}`)
  expect(await map()).toEqual([null, null])
  const outcomes = await Promise.all([choose('ann', 1), choose('bob', 1), choose('cy', 3)])
  expect(outcomes).toMatchObject([{ status: 'committed' }, { code: 'seat-unavailable' }, { code: 'seat-unavailable' }])
  for (const buyer of ['bob', 'cy']) await holdAny(buyer)
  expect(await map()).toEqual(['ann held', 'bob held'])

  await pay('bob')
  await app.advance(0)
  expect(await map()).toEqual(['ann held', 'bob sold'])
  await app.advance(holdMs)
  expect(await map()).toEqual(['cy held', 'bob sold'])
  await cancel()
  await app.advance(holdMs)
  expect(await map()).toEqual(['bob refunded', null])
})

it('either sells or releases a ticket whose payment arrives just as its hold ends', async () => {
  const { app, clock, hold, pay, states, provider } = await openShop(20)
  const buyers = Array.from({ length: 20 }, (_, n) => `fan${n}`)
  await Promise.all(buyers.map(hold))
  clock.now += holdMs
  const payments = await Promise.all(buyers.map((buyer) => pay(buyer)))
  await app.advance(0)
  expect(await states(...buyers)).toEqual(payments.map(({ status }) => (status === 'committed' ? 'sold' : 'none')))
  expect(provider.charges.size).toBe(payments.filter(({ status }) => status === 'committed').length)
})

it('keeps a seat until the provider has responded, and then sells it or ends the hold', async () => {
  const { app, hold, pay, states, provider } = await openShop(2)
  for (const buyer of ['ann', 'bob', 'cy']) await hold(buyer)
  provider.isDown = true
  await pay('ann')
  await pay('bob', 'declined')
  await app.advance(holdMs + 1)
  expect(await states('ann', 'bob', 'cy')).toEqual(['paying', 'paying', 'waiting'])

  provider.isDown = false
  await app.advance(holdMs)
  expect(await states('ann', 'bob')).toEqual(['sold', 'none'])
  expect([...provider.charges.values()]).toEqual(['ann'])
})

it('lets a buyer try another card while the hold lasts', async () => {
  const { app, hold, pay, states, mails } = await openShop(1)
  await hold('ann')
  await pay('ann', 'declined')
  await app.advance(holdMs - 1)
  await pay('ann')
  await app.advance(holdMs)
  expect(await states('ann')).toEqual(['sold'])
  expect(mails).toEqual(['ann: Your card was declined for jazz.', 'ann: Here is your ticket for jazz.'])
})

it('refunds each charge once when the event is cancelled, also a charge whose result was not known yet', async () => {
  const { app, hold, pay, cancel, provider } = await openShop(202)
  const buyers = Array.from({ length: 200 }, (_, n) => `fan${n}`)
  await Promise.all([...buyers, 'ann', 'bob', 'cy'].map(hold))
  await Promise.all(buyers.map((buyer) => pay(buyer)))
  await app.advance(0)
  provider.isDown = true
  await pay('ann')
  await app.advance(0)

  expect(await cancel('ann')).toMatchObject({ code: 'not-the-organizer' })
  expect(await cancel()).toMatchObject({ result: { refunds: 200 } })
  expect(await cancel()).toMatchObject({ code: 'not-on-sale' })
  expect(await pay('bob')).toMatchObject({ code: 'not-on-sale' })
  provider.isDown = false
  await app.advance(holdMs)
  expect(await app.query(sales, { event }, as('olga'))).toEqual({ refunded: 201, waiting: 1 })
  expect(provider.refunds.toSorted()).toEqual([...provider.charges.keys()].toSorted())
  expect(await app.followUps.list()).toMatchObject({ total: 0 })
})
