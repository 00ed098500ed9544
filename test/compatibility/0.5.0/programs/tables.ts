/** An app on `tables`: typed columns, reserved ids, conditions, pages and counts, a live query, and a query that rejects. */
import assert from 'node:assert/strict'
import { accept, command, defineApp, HeadraceError, query, reject, type TableReader, table } from 'headrace'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

interface Lot {
  id: number
  leaderId: string | null
  isOpen: boolean
  details: { tags: string[] }
}
interface Bid {
  id: number
  lot: number
  bidder: string
  cents: number
}

const house = sqlite('house', {
  schema: [
    'create table lot (id integer primary key not null, leader_id text, is_open integer not null, details_json text not null)',
    'create table bid (id integer primary key not null, lot integer not null, bidder text not null, cents integer not null)',
    'create index bid_by_lot on bid (lot, cents desc)',
  ],
})
const lots = table<Lot>(house, 'lot', {
  casing: 'snake_case',
  columns: { isOpen: { fromDatabase: Boolean }, details: { name: 'details_json', json: true } },
}).key('id')
const bids = table<Bid>(house, 'bid').key('id')

const highest = (rows: TableReader<Bid, 'id'>, lot: number, after?: Bid) =>
  rows.find({ lot }, { orderBy: { cents: 'desc' }, limit: 2, after })

const open = command('lot.open', {
  input: z.object({ tags: z.array(z.string()) }),
  key: () => 'lots',
  tables: { lots },
  async run({ input, tables: { lots } }) {
    const id = await lots.nextId()
    lots.insert({ id, leaderId: null, isOpen: true, details: input })
    return accept(id)
  },
})

const place = command('bid.place', {
  input: z.object({ lot: z.int(), bidder: z.string(), cents: z.int() }),
  key: ({ lot }) => `lot:${lot}`,
  tables: { lots, bids },
  async run({ input, tables: { lots, bids } }) {
    const [higher, id] = await Promise.all([bids.count({ lot: input.lot, cents: { gte: input.cents } }), bids.nextId()])
    if (higher > 0) return reject('too-low')
    bids.insert({ id, ...input })
    lots.update(input.lot, { leaderId: input.bidder })
    return accept()
  },
})

const show = query('lot.show', {
  input: z.object({ lot: z.int() }),
  tables: { lots },
  live: 'public',
  load: async ({ lot }, { lots }) => (await lots.get(lot)) ?? reject('lot-unknown'),
})

const summary = query('bid.summary', {
  input: z.object({ lot: z.int() }),
  internal: true,
  tables: { bids },
  async load({ lot }, { bids }) {
    const first = await highest(bids, lot)
    const second = await highest(bids, lot, first.at(-1))
    const rivals = await bids.count({ lot, bidder: { not: 'ann' } })
    const chosen = await bids.find({ lot, cents: { in: [100, 300, 999] } })
    return { pages: [first, second].map((page) => page.map(({ cents }) => cents)), rivals, chosen: chosen.map(({ bidder }) => bidder) }
  },
})

const app = defineApp({ name: 'house', commands: [open, place], queries: [show, summary], handlerTimeoutMs: 30_000 })
await app.start({ dataDir: './data/house' })

const opened = await app.submit(open, { tags: ['oak'] })
assert.ok(opened.status === 'committed')
const lot = opened.result
assert.deepEqual(await app.query(show, { lot }), { id: lot, leaderId: null, isOpen: true, details: { tags: ['oak'] } })
await assert.rejects(app.query(show, { lot: lot + 1 }), (error) => error instanceof HeadraceError && error.code === 'query-rejected')

const offers = [
  { bidder: 'ann', cents: 100 },
  { bidder: 'bob', cents: 200 },
  { bidder: 'dee', cents: 150 },
  { bidder: 'cy', cents: 300 },
]
const outcomes = await Promise.all(offers.map((offer) => app.submit(place, { lot, ...offer })))
assert.deepEqual(
  outcomes.map(({ status }) => status),
  ['committed', 'committed', 'rejected', 'committed'],
)
assert.deepEqual(await app.query(summary, { lot }), { pages: [[300, 200], [100]], rivals: 2, chosen: ['ann', 'cy'] })

const leaders: (string | null)[] = []
for await (const { leaderId } of app.watch(show, { lot })) {
  if (leaders.push(leaderId) === 2) break
  await app.submit(place, { lot, bidder: 'ann', cents: 400 })
}
assert.deepEqual(leaders, ['cy', 'ann'])
await app.stop()
