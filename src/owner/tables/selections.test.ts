/** Tests `find` and `count` on SQLite, and the checks of their arguments. */
import { describe, expect, it, vi } from 'vitest'
import { afterTest } from '../../../test/support/apps.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { DatabaseMethods } from '../../databases/sqlite/methods/database-methods.ts'
import { accept, table } from '../../entries/index.ts'
import { CostAccounting } from '../batch/cost-accounting.ts'
import { CachedTable } from './cached-table.ts'
import { count, items, startItems } from '../../../test/support/owner/tables/conformance.ts'
import { selectionsOn } from '../../../test/support/owner/tables/selection-conformance.ts'

describe('on SQLite', () => selectionsOn('sqlite'))

describe('a list', () => {
  it('follows the writes to its rows if only the database can compare one of their keys', async () => {
    const { handle } = await openDatabase(
      'sqlite',
      "create table member (name text unique, team integer, points integer); insert into member values (null, 1, 0), ('ann', 1, 0)",
    )
    const club = await startSteps({ members: table(handle, 'member').key('name') })
    const score: Step = async ({ members }) => {
      const [, { points }] = await members.find({ team: 1 })
      members.update('ann', { points: points + 1 })
      return accept(points)
    }
    expect(await club.batch(score, score, score)).toEqual([0, 1, 2])
  })

  it('of a readOnly table gets the newer version of its row that another list has read', async () => {
    const { handle } = await openDatabase('sqlite', items)
    const shop = await startSteps({ item: table(handle, 'item', { readOnly: true }).key('id') })
    let version = 0
    const { storeFound } = CachedTable.prototype
    const store = vi.spyOn(CachedTable.prototype, 'storeFound').mockImplementation(function (this: CachedTable, rows, wave) {
      return storeFound.call(this, wave > 9 ? rows : rows.map((row) => ({ ...row, n: ++version })), wave)
    })
    afterTest(() => store.mockRestore())
    const both: Step = async ({ item }) => accept(await Promise.all([item.find({ tag: 'b' }), item.find({ tag: 'b' }, { limit: 1 })]))
    expect(await shop.batch(both)).toMatchObject([[[{ n: 2 }], [{ n: 2 }]]])
    expect(store).toHaveBeenCalledTimes(2)
  })
})

describe('finds by equal values', () => {
  it('share one condition, so that a table without an index is scanned once', async () => {
    const shop = await startItems('sqlite')
    const run = vi.spyOn(DatabaseMethods.prototype, 'run')
    afterTest(() => run.mockRestore())
    const steps = ['a', 'b', 'c'].map(
      (tag): Step =>
        async ({ item }) =>
          accept((await item.find({ tag })).length),
    )
    expect(await shop.batch(...steps)).toEqual([2, 1, 0])
    expect(run.mock.calls.filter(([call]) => 'table' in call).map(([{ method }]) => method)).toEqual(['selectIn'])
  })
})

describe('a date in a condition', () => {
  it("is refused if the column's default stores times in another format", async () => {
    const formats = [
      "(strftime('%FT%TZ'))",
      'current_date',
      'current_timestamp',
      "(datetime('subsec'))",
      '(unixepoch())',
      "(strftime('%s'))",
      "(strftime('%Y-%m-%dT%H:%M:%fZ', datetime('now')))",
      "'no date (yet)'",
    ]
    const columns = formats.map((sql, index) => `t${index} default ${sql}`)
    const { handle } = await openDatabase('sqlite', `create table hit (id integer primary key, ${columns}); insert into hit default values`)
    const site = await startSteps({ hits: table(handle, 'hit').key('id') })
    const hourAgo = new Date(Date.now() - 3_600_000)
    const steps = formats.map(
      (_, index): Step =>
        async ({ hits }) =>
          accept(await hits.count({ [`t${index}`]: { gte: hourAgo } })),
    )
    expect(await site.batch(...steps)).toEqual([...Array(6).fill(expect.stringContaining('stores times in another format')), 1, 1])

    const others: Step[] = [hourAgo, { not: hourAgo }, { in: ['2000', hourAgo] }].map(
      (t2) =>
        async ({ hits }) =>
          accept(await hits.count({ t2 })),
    )
    expect(await site.batch(...others)).toEqual(Array(3).fill(expect.stringContaining('stores times in another format')))
    for (const whereOf of [(n: number) => ({ t2: { not: new Date(n) } }), (n: number) => ({ t2: hourAgo, id: { not: n } })]) {
      const many = Array.from(
        { length: 9 },
        (_, n): Step =>
          async ({ hits }) =>
            accept(await hits.count(whereOf(n))),
      )
      expect(await site.batch(...many)).toEqual(Array(9).fill(expect.stringContaining('stores times in another format')))
    }
    const storeDate: Step = async ({ hits }) => {
      hits.update(1, { t3: hourAgo })
      return accept()
    }
    const find: Step = async ({ hits }) => accept((await hits.find({ t3: hourAgo })).length)
    expect([...(await site.batch(storeDate, find)), ...(await site.alone(find))]).toEqual([null, 1, 1])

    const bounds = [...Array.from({ length: 9 }, (_, index) => `200${index}`), hourAgo]
    const counts = await site.batch(
      ...bounds.map(
        (gte): Step =>
          async ({ hits }) =>
            accept(await hits.count({ t2: { gte } })),
      ),
    )
    expect(counts).toEqual([...Array(9).fill(1), expect.stringContaining('stores times in another format')])
  })
})

describe('a rerun that shares its wave with later commands', () => {
  it('keeps its signal when one of them times out', async () => {
    const shop = await startItems('sqlite', '', { handlerTimeoutMs: 300 })
    const counts: Step = async ({ item }, { signal }) => {
      const found = await item.count({ id: { gt: (await item.get(1)).n } })
      signal.throwIfAborted()
      return accept(found)
    }
    const hangs: Step = async ({ item }) => (await item.get(1)).n === 0 || new Promise(() => undefined)
    expect(await shop.batch(count, counts, hangs)).toEqual([0, 2, expect.stringContaining('handler-timeout')])
  })

  it('is not reported as a fallback', async () => {
    const shop = await startItems('sqlite')
    const recordFallback = vi.spyOn(CostAccounting.prototype, 'recordFallback')
    afterTest(() => recordFallback.mockRestore())
    await shop.batch(count, count)
    await shop.batch(async ({ item }) => void ((await item.get(1)) && (await item.find({ tag: 'a' }))))
    expect(recordFallback).not.toHaveBeenCalled()
  })
})

describe('the arguments of find', () => {
  it('are refused with their cause, rather than ignored', async () => {
    const shop = await startItems('sqlite')
    const refusals: [unknown, unknown, string][] = [
      [{}, { orderBy: { n: 'asc' } }, 'at least one column, or a limit'],
      [{ n: undefined }, {}, "got undefined for 'n'"],
      [{ n: { gt: undefined } }, {}, "got undefined for 'n'"],
      [{ n: {} }, {}, "cannot compare 'n' with {}"],
      [{ n: { notIn: [1] } }, {}, "cannot compare 'n' with notIn"],
      [{ n: { lt: null } }, {}, 'with null, which matches no row'],
      [{ n: { in: [1, null] } }, {}, 'with null, which matches no row'],
      [{ n: { in: Array(1_001).fill(1) } }, {}, 'at most 1000 values'],
      [{ n: { not: { gt: 1 } } }, {}, "for 'n'"],
      [{ n: [1, 2] }, {}, '{ in: […] }'],
      [{ OR: [{ n: 1 }] }, {}, 'has no column "OR"'],
      [{ n: 1 }, 10, 'such as { limit: 10 }'],
      [{ n: 1 }, { take: 1 }, "has no option 'take'"],
      [{ n: 1 }, { limit: '1' }, 'a limit from 0 to 10000, not a string'],
      [{ n: 1 }, { limit: 10_001 }, 'a limit from 0 to 10000, not 10001'],
      [{ n: 1 }, { orderBy: 'n' }, 'needs orderBy as an object'],
      [{ n: 1 }, { orderBy: { n: 'DESC' } }, 'needs orderBy as an object'],
      [{ n: 1 }, { orderBy: { tags: 'asc' } }, "did you mean 'tag'"],
      [{ n: 1 }, { after: null }, 'or undefined for the first page'],
      [{ n: 1 }, { orderBy: { tag: 'asc' }, after: { id: 1 } }, 'with tag and id'],
    ]
    const steps = refusals.map(
      ([where, options]): Step =>
        (tables) =>
          tables.item.find(where, options),
    )
    expect(await shop.batch(...steps)).toEqual(refusals.map(([, , cause]) => expect.stringContaining(cause)))
  })

  it('may come from map, and have options that are undefined', async () => {
    const shop = await startItems('sqlite')
    const [lengths] = await shop.batch(async ({ item }) => {
      const unset = item.find({ tag: 'a' }, { orderBy: undefined, limit: undefined, after: undefined })
      return accept((await Promise.all([...[{ tag: 'a' }, { tag: 'b' }].map(item.find, item), unset])).map(({ length }) => length))
    })
    expect(lengths).toEqual([2, 1, 2])
  })
})
