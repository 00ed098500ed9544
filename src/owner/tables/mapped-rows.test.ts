/** Tests the options of `table()` that map properties to columns. `orm/drizzle-tables.ci.test.ts` covers the database servers. */
import { describe, expect, it, vi } from 'vitest'
import { afterTest, collectEvents } from '../../../test/support/apps.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { DatabaseMethods } from '../../databases/sqlite/methods/database-methods.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, table } from '../../entries/index.ts'

interface Lot {
  lotId: number
  leaderId: string | null
  bidCount: number
  meta: { tags: string[] } | null
  isOpen: boolean
  version: number
  dice: string
  luck: null
}

const schema = `create table lot (lot_id integer primary key not null, leader_id text, bid_count integer not null default 0,
  units integer not null default 0 check (units < 1000), data text, is_open integer, version integer, dice text default (random()),
  luck text default ('x' || random()));
  insert into lot (lot_id, data) values (1, '{"tags":[]}'), (2, 'broken')`

async function start() {
  const { handle, runExternal } = await openDatabase('sqlite', schema)
  let version = 0
  const lot = table<Lot>(handle, 'lot', {
    casing: 'snake_case',
    columns: {
      meta: { name: 'data', json: true },
      isOpen: { fromDatabase: Boolean, default: () => true },
      version: { onUpdate: () => ++version },
      dice: { fromDatabase: String },
      luck: { json: true },
    },
  }).key('lotId')
  return { ...(await startSteps({ lot })), runExternal }
}

describe('a table with a mapping', () => {
  it.each(['batch', 'alone'] as const)('uses properties in rows, arguments and messages: %s', async (form) => {
    const shop = await start()
    const ids = (rows: Lot[]) => accept(rows.map(({ lotId }) => lotId))
    const cases: [Step, unknown][] = [
      [({ lot }) => lot.insert({ lotId: 3, leaderId: 'ann', meta: { tags: ['a'] }, dice: 'x', luck: null }), null],
      [
        ({ lot }) => lot.upsert({ lotId: 3, bidCount: 2, leaderId: 'bob', version: 7 }, { add: ['bidCount'], insertOnly: ['leaderId'] }),
        null,
      ],
      [
        async ({ lot }) => accept(await lot.get(3)),
        { lotId: 3, leaderId: 'ann', bidCount: 2, units: 0, meta: { tags: ['a'] }, isOpen: true, version: 7, dice: 'x', luck: null },
      ],
      [async ({ lot }) => ids(await lot.find({ isOpen: true, meta: { not: null } })), [3]],
      [async ({ lot }) => ids(await lot.find({ lotId: { not: 2 } }, { orderBy: { bidCount: 'desc' }, after: await lot.get(3) })), [1]],
      [({ lot }) => lot.find({ meta: { gt: 1 } }), /the JSON column 'meta' only with null/],
      [({ lot }) => lot.update(1, { leader_id: 'ann' }), /no property "leader_id"; did you mean 'leaderId'/],
      [({ lot }) => lot.update(1, { data: '{}' }), /no property "data"; did you mean 'meta'/],
      [({ lot }) => lot.update(1, { lotId: 5 }), /cannot change the key column 'lotId'/],
      [({ lot }) => lot.update(1, { meta: Promise.resolve() }), /got a promise for 'meta'/],
      [({ lot }) => lot.update(1, { meta: { tags: [1n] } }), /^table-misused: .*cannot compute the value of 'meta'/],
      [({ lot }) => lot.upsert({ lotId: 1 }), /needs a value for 'version'/],
      [
        async ({ lot }) => accept((await lot.get(2)).meta),
        /^table-misused: .*stored value of 'meta' in the table 'lot' cannot be converted/,
      ],
      [async ({ lot }) => accept(await lot.get(2)), /stored value of 'meta'/],
      [({ lot }) => lot.insert({ lotId: 4 }), null],
      [async ({ lot }) => accept((await lot.get(4)).lotId), 4],
      [async ({ lot }) => accept((await lot.get(4)).luck), /^table-misused: .*stored value of 'luck'/],
    ]
    expect(await shop[form](...cases.map(([step]) => step))).toEqual(
      cases.map(([, expected]) => (expected instanceof RegExp ? expect.stringMatching(expected) : expected)),
    )
  })

  it('gives each read its own JSON value, and reads an unknown value only if the handler does', async () => {
    const shop = await start()
    const events = collectEvents('headrace:costs')
    const reasons = () => events.splice(0).flatMap(({ costs }) => costs.flatMap(({ fallbacks }) => fallbacks.map(({ reason }) => reason)))
    const push: Step = async ({ lot }) => accept((await lot.get(1)).meta.tags.push('x'))
    const read =
      (id: number, property: string): Step =>
      async ({ lot }) =>
        accept((await lot.get(id))[property])
    expect(await shop.batch(push, push, ({ lot }) => lot.insert({ lotId: 3 }), read(3, 'isOpen'))).toEqual([1, 1, null, true])
    expect(reasons()).toEqual([])
    const [, dice] = await shop.batch(({ lot }) => lot.insert({ lotId: 4 }), read(4, 'dice'))
    expect([{ dice }]).toEqual(await shop.runExternal('select dice from lot where lot_id = 4'))
    expect(reasons()).toEqual(['unknown-value'])
  })

  it.each(['bidCount', 'units'])('merges the updates that onUpdate puts between additions to %s', async (property) => {
    const shop = await start()
    const run = vi.spyOn(DatabaseMethods.prototype, 'run')
    afterTest(() => run.mockRestore())
    const add: Step = ({ lot }) => lot.add(1, { [property]: 1 })
    const reset: Step = ({ lot }) => lot.update(1, { [property]: 100 })
    await shop.batch(add, add, add, reset, add, add)
    const writes = run.mock.calls.map(([{ method }]) => method).filter((method) => method.endsWith('Many'))
    // Of the 11 writes, the additions to a checked column stay apart.
    expect(writes).toHaveLength(property === 'units' ? 8 : 6)
    expect(await shop.runExternal('select bid_count + units as n, version from lot where lot_id = 1')).toEqual([{ n: 102, version: 6 }])
  })

  it('needs the name of a column that its casing cannot reach', async () => {
    const { handle } = await openDatabase('sqlite', 'create table if not exists note (id integer primary key, "createdAt" text)')
    const startWith = (columns: object) =>
      startSteps({ note: table<{ id: number }>(handle, 'note', { casing: 'snake_case', columns }).key('id') })
    await expect(startWith({})).rejects.toThrow("with { name: 'createdAt' }")
    const shop = await startWith({ createdAt: { name: 'createdAt' } })
    const row = { id: 1, createdAt: 'now' }
    expect(
      await shop.batch(
        ({ note }) => note.insert(row),
        async ({ note }) => accept(await note.get(1)),
      ),
    ).toEqual([null, row])
  })

  it('is refused if it names a missing column, or has invalid options', async () => {
    const { handle } = await openDatabase('sqlite', schema)
    const lot = table(handle, 'lot', { casing: 'snake_case', columns: { bidCounts: {} } })
    await expect(startSteps({ lot })).rejects.toThrow(`no column "bid_counts" for the property 'bidCounts'; did you mean 'bid_count'?`)
    const declare = (options: object) => () => table(sqlite('shop'), 'lot', options).key('lot_id')
    expect(declare({ casing: 'snake_case' })).toThrow(`no property "lot_id"; did you mean 'lotId'?`)
    expect(declare({ casing: 'camelCase' })).toThrow("must be 'snake_case'")
    expect(declare({ columns: { a: { default: 1 } } })).toThrow('columns.a.default')
    expect(declare({ columns: { a: { jsonb: true } } })).toThrow('json')
    expect(declare({ columns: { a: {}, b: { name: 'a' } } })).toThrow("maps both 'a' and 'b'")
  })
})
