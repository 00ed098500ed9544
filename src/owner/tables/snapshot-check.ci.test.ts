/** Tests that a lock which PostgreSQL's snapshot may precede still protects a handler, or that the handler is refused. */
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { partitionOfValue } from '../../app/routing.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { postgres } from '../../entries/postgres.ts'
import { accept, command, defineApp, type Row, table } from '../../entries/index.ts'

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
  afterLock(async ({ bookings }) => (await bookings.get(2)) && (bookings.delete(2) ?? bookings.get(2))),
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

  it('does not count a readOnly row as a lock because another command of the batch writes its table', async () => {
    const { shop } = await openShop('serializable')
    const { handle } = await openDatabase('postgres', rooms, 'hotel')
    const common = { input: z.null(), key: () => 'all' }
    const change = command('change', { ...common, tables: { rooms: table<Row>(handle, 'room').key('id') }, run: () => accept() })
    const look = command('look', {
      ...common,
      tables: { rooms: table<Row>(handle, 'room', { readOnly: true }).key('id'), bookings: table<Row>(shop, 'booking').key('id') },
      run: async ({ tables: { rooms, bookings } }) => accept((await rooms.get(1 as never)) && (await bookings.find({ room: 1 })).length),
    })
    const app = await startForTest(defineApp({ name: 'hotel', commands: [change, look], dataDir: temporaryFolder() }))
    expect(await Promise.all([app.submit(change, null), app.submit(look, null)])).toMatchObject([{ status: 'committed' }, { result: 1 }])
  })

  it('lets only one of two partitions book under the lock of a parent at repeatable read', async () => {
    const { shop, runExternal } = await openShop('repeatable read')
    const [started, haveStarted] = [new Set(), Promise.withResolvers<void>()]
    const book = command('book', {
      input: z.object({ id: z.int() }),
      key: ({ id }) => id,
      tables: { rooms: table<Row>(shop, 'room').key('id'), bookings: table<Row>(shop, 'booking').key('id') },
      async run({ input: { id }, tables: { rooms, bookings } }) {
        // Both partitions take their snapshots before one of them gets the lock.
        await bookings.get(99 as never)
        if (started.add(id).size === 2) haveStarted.resolve()
        await haveStarted.promise
        await rooms.get(1 as never)
        if ((await bookings.find({ room: 2 })).length === 0) bookings.insert({ id, room: 2 })
        return accept()
      },
    })
    const options = { partitions: 2, partitionBy: 'id', handlerTimeoutMs: 10_000 }
    const app = await startForTest(defineApp({ name: 'hotel', home: shop, commands: [book], dataDir: temporaryFolder(), ...options }))
    const ids = [0, 1].map(
      (partition) => Array.from({ length: 50 }, (_, n) => n + 2).find((id) => partitionOfValue(String(id), 2) === partition) as number,
    )
    expect(await Promise.all(ids.map((id) => app.submit(book, { id })))).toMatchObject([{ status: 'committed' }, { status: 'committed' }])
    expect(await runExternal('select from booking where room = 2')).toHaveLength(1)
  })
})
