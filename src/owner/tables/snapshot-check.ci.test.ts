/** Tests that a handler is refused if it relies on a lock that PostgreSQL's snapshot may precede. */
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { serverMissing } from '../../dev-servers/test-support/servers.ts'
import { postgres } from '../../entries/postgres.ts'
import { accept, command, defineApp, type Row, table } from '../../index.ts'

const missing = serverMissing('postgres')
const rooms = 'create table if not exists room (id int not null primary key, n int); insert into room values (1, 0) on conflict do nothing'

async function openShop(isolation: 'repeatable read' | 'serializable') {
  const schema = `${rooms}; create table booking (id int primary key, room int, n int); insert into booking values (1, 1, 0);
    create table price (id int primary key); insert into price values (1)`
  const { handle, runExternal } = await openDatabase('postgres', schema)
  return { shop: postgres('shop', { url: String(handle.options['url']), isolation }), runExternal }
}

const refused = expect.stringMatching(/^table-misused: The lock on 'room' cannot protect the later use of '(booking|price)'/)
const afterLock =
  (step: Step): Step =>
  async (tables) => {
    await tables.rooms.get(1)
    await step(tables, null)
  }
const exposed: Step[] = [
  afterLock(({ bookings }) => bookings.find({ room: 1 })),
  afterLock(({ bookings }) => bookings.get(99)),
  afterLock(({ prices }) => prices.get(1)),
  afterLock(({ bookings }) => bookings.add(1, { n: 1 })),
]
const safe: Step[] = [
  afterLock(async ({ bookings }) => (await bookings.get(1)) && bookings.add(1, { n: 1 })),
  afterLock(({ bookings }) => bookings.upsert({ id: 2 })),
  async ({ rooms, bookings }) => void (await Promise.all([rooms.get(1), bookings.find({ room: 1 }), bookings.get(99)])),
  async ({ rooms, bookings }) => void ((await bookings.get(1)) && (await rooms.find({ n: 0 }))),
]

describe.skipIf(missing !== null)(`above read committed${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
  it.each<[Engine | 'the same database', unknown]>([
    ['postgres', refused],
    ['sqlite', null],
    ['the same database', null],
  ])('with the parent in %s', async (place, result) => {
    const { shop } = await openShop('serializable')
    const hotel = place === 'the same database' ? shop : (await openDatabase(place, rooms, 'hotel')).handle
    const app = await startSteps({
      rooms: table<Row>(hotel, 'room').key('id'),
      bookings: table<Row>(shop, 'booking').key('id'),
      prices: table<Row>(shop, 'price', { readOnly: true }).key('id'),
    })
    for (const run of [app.batch, app.alone])
      expect(await run(...exposed, ...safe)).toEqual([...exposed.map(() => result), ...safe.map(() => null)])
  })

  it.each([
    ['repeatable read', true, 'failed'],
    ['repeatable read', false, 'committed'],
    ['serializable', true, 'committed'],
  ] as const)('at %s, with partitions: %s, a handler that does not update the parent has %s', async (isolation, hasPartitions, status) => {
    const { shop } = await openShop(isolation)
    const book = command('book', {
      input: z.object({ id: z.int(), writes: z.array(z.string()) }),
      key: ({ id }) => id,
      tables: { rooms: table<Row>(shop, 'room').key('id'), bookings: table<Row>(shop, 'booking').key('id') },
      async run({ input: { id, writes }, tables: { rooms, bookings } }) {
        await rooms.get(1 as never)
        await bookings.find({ room: 1 })
        if (writes.includes('booking')) bookings.insert({ id, room: 1 })
        if (writes.includes('room')) rooms.update(1 as never, { n: id })
        return accept()
      },
    })
    const app = await startForTest(
      defineApp({
        name: 'hotel',
        home: shop,
        commands: [book],
        dataDir: temporaryFolder(),
        ...(hasPartitions && { partitions: 2, partitionBy: 'id' }),
      }),
    )
    const statuses = []
    for (const [id, writes] of [['booking'], ['booking', 'room'], []].entries())
      statuses.push((await app.submit(book, { id: id + 2, writes })).status)
    expect(statuses).toEqual([status, 'committed', 'committed'])
  })
})
