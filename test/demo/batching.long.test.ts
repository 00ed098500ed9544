/**
 * Checks that every command of the examples is fully batched. Users copy the examples, so no command may fall back to
 * separate database round trips.
 */
import { expect, it, onTestFinished, vi } from 'vitest'
import { type App, giveUp } from '../../src/entries/index.ts'
import { CostAccounting } from '../../src/owner/batch/cost-accounting.ts'
import { createRandom, type Random } from '../../src/std/random.ts'
import { createTestApp } from '../../src/tools/testing/test-app.ts'
import { temporaryFolder } from '../support/apps.ts'
import { startAuction, uuidOf } from './auction.ts'

type Call = readonly [command: string, input: object, user?: string]

const users = Array.from({ length: 12 }, (_, n) => `user${n}`)

/**
 * Returns an item that the current round does not use yet. A command that reads a row which its own batch has inserted, and
 * then uses a row that it has not locked, must wait for that insert. So these workloads create such rows in an earlier round.
 */
const later = (item: string): string => `item${numberOf(item) + 2}`
const numberOf = (item: string): number => Number(item.slice(4))

/** For each app, a function that generates one call of each command with random input. `item` is the SKU, post, chat room, match, event or lot. */
const workloads: Record<string, (random: Random, item: string, user: string) => readonly Call[]> = {
  'examples/flash-sale': (random, sku, buyer) => [
    // From item2 on, an earlier round has created the SKU, so puts and orders of one batch share its row.
    [
      'stock.put',
      { sku: random.pick([later(sku), numberOf(sku) < 2 ? later(sku) : sku]), price: random.between(1, 9), remaining: random.int(6) },
    ],
    ['wallet.put', { buyer: `${buyer}-${later(sku)}`, balance: random.int(40) }],
    ['order.buy', { sku, buyer: `${buyer}-${sku}`, quantity: random.between(1, 5) }],
  ],
  'examples/social': (_random, post, user) => [
    ['post.like', { post: later(post), user }],
    ['post.unlike', { post, user }],
    ['post.comment', { post, user, text: 'nice' }],
  ],
  'examples/wallet': (random, _item, user) => [
    ['money.pay-in', { to: user, cents: random.between(1, 9) }, 'bank'],
    ['money.send', { to: random.pick([...users, 'nobody']), cents: random.between(1, 60) }, user],
  ],
  'examples/chat': (random, room, user) => [
    ['room.join', { room }, user],
    ['message.post', { room, text: 'hello' }, user],
    ['room.read', { room, number: random.between(1, 12) }, user],
  ],
  'examples/match': (_random, match, user) => [
    ['match.start', { match, red: users.slice(0, 5), blue: users.slice(5, 10) }, 'matchmaker'],
    ['match.report', { match, winner: user === 'user9' ? 'blue' : 'red' }, user],
  ],
  'examples/tickets': (random, event, user) => [
    ['event.create', { event, seats: 6, cents: 100 }, 'organizer'],
    ['ticket.hold', { event }, user],
    ['ticket.hold', { event, seat: random.between(1, 7) }, user],
    ['ticket.pay', { event, card: random.pick(['visa', 'declined']) }, user],
    ...(user === 'user9' && random.int(4) === 0 ? [['event.cancel', { event }, 'organizer'] as const] : []),
  ],
  'examples/auction': (random, item, user) => {
    const id = uuidOf(users.indexOf(user))
    const offer = { title: item, details: { condition: 'new', tags: [] }, price: '1.00', seconds: random.pick([410, 810]) }
    return [
      ['user.register', { name: user }, id],
      ['lot.create', { ...offer, lotId: uuidOf(numberOf(later(item))) }, id],
      ['lot.bid', { lotId: uuidOf(numberOf(item)), maximum: `${random.int(100)}.50` }, id],
    ]
  },
  'templates/sqlite': (random, sku, buyer) => [
    ['stock.add', { sku, units: random.between(1, 3) }],
    ['order.buy', { sku, buyer, units: random.between(1, 5) }],
  ],
}

it.each(Object.entries(workloads))('every command of %s is batched', async (folder, workload) => {
  vi.stubEnv('SECRET', 'x'.repeat(32))
  // The chat example creates its queue file in the working directory.
  const cwd = process.cwd()
  process.chdir(temporaryFolder())
  const fellBack = vi.spyOn(CostAccounting.prototype, 'recordFallback')
  onTestFinished(() => {
    process.chdir(cwd)
    vi.unstubAllEnvs()
    fellBack.mockRestore()
  })
  const example = (await import(new URL(`../../${folder}/app.ts`, import.meta.url).pathname)) as { default: App }
  const app = await (folder === 'examples/auction' ? startAuction : createTestApp)(example.default)
  onTestFinished(() => app.stop())
  const { commands } = app.definition
  for (const command of commands.values())
    if (command.perform !== undefined)
      app.replacePerform(command as never, ({ id, input }) => {
        const { card, isWinner } = input as { card?: string; isWinner?: boolean }
        // The auction then reverses the charge, and charges the second bidder.
        if (isWinner) throw giveUp('The payment service has refused the request.')
        return { charge: card === 'declined' ? null : id }
      })

  const random = createRandom(1)
  for (let round = 0; round < 10; round++) {
    // Each round has a new item, so that most workloads create and use rows within one batch.
    const calls = Array.from({ length: 150 }, () => random.pick(workload(random, `item${round + random.int(2)}`, random.pick(users))))
    await Promise.all(
      calls.map(([name, input, id]) =>
        app.submit(commands.get(name) as never, input, { caller: id === undefined ? undefined : { id, role: id } }),
      ),
    )
    await app.advance(400_000)
  }

  expect(fellBack.mock.calls.map(([{ entry }, fallback]) => ({ command: entry.command, ...fallback }))).toEqual([])
  expect([...commands].filter(([, { options }]) => options.tables === undefined).map(([name]) => name)).toEqual([])
  expect(app.outcomes.filter(({ status }) => status === 'failed')).toEqual([])
  const committed = app.outcomes.filter(({ status }) => status === 'committed').map(({ command }) => command)
  expect(new Set(committed)).toEqual(new Set(commands.keys()))
})
