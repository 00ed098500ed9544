/** The shared test suite for `find` and `count`: their results, and the number of waves that a hot key needs. */
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it, vi } from 'vitest'
import { afterTest } from '../../apps.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../../tables.ts'
import { accept, reject, table } from '../../../../src/entries/index.ts'
import { InsertTimes } from '../../../../src/owner/tables/insert-times.ts'
import { RowCache } from '../../../../src/owner/tables/row-cache.ts'

const commandCount = 150
const range = (length: number): number[] => Array.from({ length }, (_, index) => index)

/** The bids 1 to `stored` on lot 1 have their id as their amount, and no bidder. */
async function startAuction(engine: Engine, stored = 0, defaultKey: () => string = randomUUID) {
  const time = {
    sqlite: 'text',
    postgres: 'timestamp not null default now()',
    mariadb: 'datetime(6) not null default current_timestamp(6)',
  }[engine]
  const bids = range(stored).map((index) => `insert into bid (id, lot, amount) values (${index + 1}, 1, ${index + 1})`)
  const database = await openDatabase(
    engine,
    [
      'create table lot (id integer primary key not null, leader integer, price integer not null)',
      `create table bid (id integer primary key not null, lot integer not null, bidder integer, amount integer not null, placed ${time})`,
      'create table offer (id varchar(36) primary key not null, amount integer not null)',
      'insert into lot values (1, -1, 0)',
      ...bids,
    ].join('; '),
  )
  const app = await startSteps({
    lots: table(database.handle, 'lot').key('id'),
    bids: table(database.handle, 'bid').key('id'),
    offers: table(database.handle, 'offer', { columns: { id: { default: defaultKey } } }).key('id'),
  })
  const load = vi.spyOn(RowCache.prototype, 'load')
  afterTest(() => load.mockRestore())
  /** Returns the most waves that one segment has needed since the last call. */
  const waves = (): number => Math.max(...load.mock.contexts.splice(0).map((cache) => (cache as RowCache).waves))
  return { ...database, ...app, waves }
}

const idsOf = (rows: { id: number }[]): number[] => rows.map(({ id }) => id)

export function selectionsOn(engine: Engine): void {
  it.each(['batch', 'alone'] as const)('finds and counts by conditions, also after its own writes (%s)', async (form) => {
    const auction = await startAuction(engine, 5)
    const [found] = await auction[form](async ({ bids }) => {
      await bids.get(2)
      bids.update(2, { bidder: 7, amount: 5 })
      bids.insert({ id: 6, lot: 1, bidder: 8, amount: 1 })
      const byAmount = { orderBy: { amount: 'desc' }, limit: 3 }
      const page = await bids.find({}, byAmount)
      const lists = await Promise.all([
        bids.find({ lot: 1, amount: { gt: 1, lte: 4 } }),
        bids.find({ bidder: { not: 7 } }),
        bids.find({ bidder: null, amount: { in: [1, 5, 9] } }),
        bids.find({ amount: { in: [] } }),
        bids.find({}, { ...byAmount, after: page.at(-1) }),
        bids.find({ lot: 1 }, { limit: 0 }),
      ])
      return accept([[page, ...lists].map(idsOf), await bids.count({ bidder: { not: null } }), await bids.count()])
    })
    expect(found).toEqual([[[2, 5, 4], [3, 4], [6], [1, 5], [], [3, 1, 6], []], 2, 6])
  })

  describe('on a hot key', () => {
    it('reads the best rival of a leader that each command replaces, and counts from a moving clock', async () => {
      const auction = await startAuction(engine)
      let now = Date.now()
      const bid =
        (id: number): Step =>
        async ({ lots, bids }) => {
          const { leader, price } = await lots.get(1)
          const bidder = id % 50
          const [rivals, recent] = await Promise.all([
            bids.find({ lot: 1, bidder: { not: leader } }, { orderBy: { amount: 'desc' }, limit: 2 }),
            bids.count({ bidder, placed: { gte: new Date(++now - 3_600_000) } }),
          ])
          // Only on SQLite, the column has no default.
          bids.insert({ id, lot: 1, bidder, amount: price + 1, ...(engine === 'sqlite' && { placed: new Date(now) }) })
          lots.update(1, { leader: bidder, price: price + 1 })
          return accept([idsOf(rivals), recent])
        }
      for (const ids of [range(commandCount), range(commandCount).map((id) => id + commandCount)]) {
        const expected = ids.map((id) => [[id - 2, id - 3].filter((rival) => rival >= 0), Math.floor(id / 50)])
        expect(await auction.batch(...ids.map(bid))).toEqual(expected)
        expect(auction.waves()).toBeLessThanOrEqual(3)
      }
    })

    it('takes the next free row', async () => {
      const auction = await startAuction(engine, commandCount - 1)
      const take: Step = async ({ bids }) => {
        const [free] = await bids.find({ lot: 1, bidder: null }, { limit: 1 })
        if (free === undefined) return reject('none')
        bids.update(free.id, { bidder: 1 })
        return accept(free.id)
      }
      const ids = range(commandCount - 1).map((index) => index + 1)
      expect(await auction.batch(...Array(commandCount).fill(take))).toEqual([...ids, 'none'])
      expect(auction.waves()).toBe(3)
    })

    it('takes the next row whose time has passed, by a moving clock', async () => {
      const auction = await startAuction(engine, 40)
      let now = Date.UTC(2030, 0, 1)
      await auction.batch(({ bids }) => {
        for (const id of range(40)) bids.update(id + 1, { placed: new Date(now + (id < 20 ? 3_600_000 : -id)) })
      })
      auction.waves()
      const take: Step = async ({ bids }) => {
        const [due] = await bids.find({ lot: 1, placed: { lt: new Date(++now) } }, { limit: 1 })
        bids.delete(due.id)
        return accept(due.id)
      }
      expect(await auction.batch(...Array(20).fill(take))).toEqual(range(20).map((index) => index + 21))
      expect(auction.waves()).toBeLessThanOrEqual(2)
    })

    it('reads a range that each command widens', async () => {
      const auction = await startAuction(engine, 20)
      const raise: Step = async ({ lots, bids }) => {
        const { price } = await lots.get(1)
        lots.update(1, { price: price + 1 })
        return accept((await bids.find({ lot: 1, amount: { lte: price } })).length)
      }
      expect(await auction.batch(...Array(20).fill(raise))).toEqual(range(20))
      expect(auction.waves()).toBe(3)
    })

    it('relies on the lock of a new row only if another transaction may use its key', async () => {
      const outbid: Step = async ({ lots, offers }) => {
        await lots.get(1)
        const [best] = await offers.find({}, { orderBy: { amount: 'desc' }, limit: 1 })
        const count = await offers.count()
        offers.insert({ amount: (best?.amount ?? 0) + 1 })
        return accept(count)
      }
      const random = await startAuction(engine)
      expect(await random.batch(...Array(20).fill(outbid))).toEqual(range(20))
      expect(random.waves()).toBe(3)

      let day = 0
      const numbered = await startAuction(engine, 0, () => `settlement-2027-01-${++day}`)
      expect(await numbered.batch(...Array(5).fill(outbid))).toEqual(range(5))
      expect(numbered.waves() > 3).toBe(engine !== 'sqlite')
    })

    it('keeps a large count up to date without reading its rows', async () => {
      const auction = await startAuction(engine, 200)
      const toggle =
        (id: number): Step =>
        async ({ bids }) => {
          if ((await bids.get(id)) === null) bids.insert({ id, lot: 1, amount: 0 })
          else bids.delete(id)
          return accept(await bids.count({ lot: 1 }))
        }
      expect(await auction.batch(...[1, 2, 300, 3, 301].map(toggle))).toEqual([199, 198, 199, 198, 199])
      expect(auction.waves()).toBe(2)
    })

    it('counts again after a write to a row that it has not read', async () => {
      const auction = await startAuction(engine, 3)
      const count: Step = async ({ bids }) => accept(await bids.count({ amount: { gt: 1 } }))
      const steps: Step[] = [
        ({ bids }) => bids.delete(3),
        ({ bids }) => bids.update(9, { amount: 5 }),
        ({ bids }) => bids.add(1, { amount: 1 }),
      ]
      expect(await auction.batch(count, ...steps.flatMap((step) => [step, count]))).toEqual([2, null, 1, null, 1, null, 2])
    })

    it('applies a write to an unread row to many different counts', async () => {
      const auction = await startAuction(engine, 3)
      const counts = range(10).map(
        (index): Step =>
          async ({ bids }) =>
            accept(await bids.count({ lot: 1, amount: { gt: 20 - index } })),
      )
      expect(await auction.batch(({ bids }) => bids.update(1, { amount: 100 }), ...counts)).toEqual([null, ...Array(10).fill(1)])
    })

    // SQLite has no row locks, and its default times are text.
    if (engine === 'sqlite') return

    it('reads no unrelated rows ahead, which another program may have locked', { timeout: 30_000 }, async () => {
      const auction = await startAuction(engine, 30)
      await auction.runExternal('begin')
      await auction.runExternal('select * from bid where id = 1 for update')
      const wheres = range(10).flatMap((index) => [{ id: { in: [10 + index, 20] } }, { id: { gte: 10 + index, lt: 12 + index } }])
      expect(await auction.batch(async ({ bids }) => void (await Promise.all(wheres.map(bids.find, bids))))).toEqual([null])
    })

    it('reads the clock again for a recent bound', async () => {
      const auction = await startAuction(engine)
      const limited =
        (id: number): Step =>
        async ({ bids }, { acceptedAt }) => {
          const count = await bids.count({ placed: { gt: new Date(acceptedAt - 60_000) } })
          bids.insert({ id, lot: 1, amount: 1 })
          return accept(count)
        }
      const advance = vi.spyOn(InsertTimes.prototype, 'advance')
      afterTest(() => advance.mockRestore())
      await auction.batch(limited(100))
      for (const times of advance.mock.contexts as InsertTimes[]) times.clockUs -= 3_600e6
      expect(await auction.batch(...range(8).map(limited))).toEqual(range(8).map((index) => index + 1))
      expect(auction.waves()).toBe(1)
    })

    it('does not take the default time of a sent row to be later than a new reading of the clock', async () => {
      const auction = await startAuction(engine)
      const insert: Step = ({ bids }) => bids.insert({ id: 1, lot: 1, amount: 1 })
      const remove: Step = async ({ lots, bids }) => {
        if ((await bids.get(1)) === null) return accept()
        await lots.get(1)
        const where = { placed: { gt: new Date(Date.now() + 100) } }
        await sleep(700)
        await bids.count(where)
        bids.delete(1)
        return accept(await bids.count(where))
      }
      expect(await auction.batch(insert, remove)).toEqual([null, 0])
    })

    it('does not take a default time to be later than a time in the future', async () => {
      const auction = await startAuction(engine)
      const counts: Step = async ({ bids }) =>
        accept(await Promise.all([-60_000, 60_000].map((ms) => bids.count({ placed: { gt: new Date(startedAt + ms) } }))))
      const startedAt = Date.now()
      expect(await auction.batch(({ bids }) => bids.insert({ id: 1, lot: 1, amount: 1 }), counts)).toEqual([null, [1, 0]])
    })
  })
}
