/** Tests that a lock in one database protects the use of another, against a transaction that has yet to commit its branch there. */
import { setTimeout } from 'node:timers/promises'
import { describe, expect, it, vi } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest } from '../../../test/support/apps.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { newGid } from '../../../test/support/databases/engines.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accept, type Row, table } from '../../entries/index.ts'
import { RowCache } from './row-cache.ts'

const missing = serverMissing('postgres') ?? serverMissing('mariadb')
const columns = '(id int primary key, room int, n int)'
const triggers = {
  postgres: `create function keep() returns trigger language plpgsql as $$ begin return new; end $$;
    create trigger keep before insert on booking for each row execute function keep();
    create function seat() returns trigger language plpgsql as $$ begin new.n := (select count(*) from other); return new; end $$;
    create trigger seat before insert on guest for each row execute function seat()`,
  mariadb: `create trigger seat before insert on guest for each row begin declare found int; select count(*) into found from other; set new.n = found; end`,
}

describe.skipIf(missing !== null).each(['postgres', 'mariadb'] as const)(
  `with bookings on %s${skipSuffix(missing)}`,
  { timeout: 60_000 },
  (engine) => {
    async function start(hasGuests = false) {
      const hotel = await openDatabase('postgres', 'create table room (id int primary key); insert into room values (1)', 'hotel')
      const { handle, runExternal } = await openDatabase(
        engine,
        `create table booking ${columns}; create table price (place int primary key, id int not null unique, n int); create table other ${columns}; create table guest ${columns}; ${triggers[engine]}`,
      )
      const shop = await startSteps({
        rooms: table<Row>(hotel.handle, 'room').key('id'),
        bookings: table<Row>(handle, 'booking', { triggersSet: [] }).key('id'),
        ...(hasGuests && { guests: table<Row>(handle, 'guest').key('id') }),
        prices: table<Row>(handle, 'price', { readOnly: true }).key('id'),
      })
      /** Prepares a transaction that inserts a row into the table, and returns a function that commits it. */
      async function prepare(name: string): Promise<() => Promise<unknown>> {
        const [gid, insert] = [`'${newGid()}'`, `insert into ${name} values (1, 1, 5)`]
        const steps =
          engine === 'postgres'
            ? ['begin', insert, `prepare transaction ${gid}`]
            : [`xa start ${gid}`, insert, `xa end ${gid}`, `xa prepare ${gid}`]
        for (const step of steps) await runExternal(step)
        return () => runExternal(`${engine === 'postgres' ? 'commit prepared' : 'xa commit'} ${gid}`)
      }
      return { ...shop, hotel, runExternal, prepare }
    }

    describe.each(['batch', 'alone'] as const)('in a command that runs as: %s', (form) => {
      it.each<[string, Step, unknown, number?]>([
        ['booking', async ({ bookings }) => accept((await bookings.find({ room: 1 })).length), 1, 5],
        ['price', async ({ prices }) => accept((await prices.get(1))?.n ?? null), 5],
        // The prepared transactions of other tests can make the command run again, and each run takes an id.
        ...(engine === 'mariadb'
          ? [['booking', (async ({ bookings }) => accept((await bookings.nextId()) > 1)) as Step, true, 5] as never]
          : []),
        ['booking', ({ bookings }) => bookings.add(1, { n: 1 }), null, 6],
      ])('meets the prepared row of %s: %#', async (name, use, result, stored) => {
        const shop = await start()
        const commit = await shop.prepare(name)
        const locked = vi.fn()
        const results = shop[form](async (tables) => locked(await tables.rooms.get(1)) ?? use(tables, null))
        await vi.waitFor(() => expect(locked).toHaveBeenCalled(), { timeout: 20_000, interval: 2 })
        await Promise.race([results, setTimeout(100)])
        await commit()
        expect(await results).toEqual([result])
        expect((await shop.runExternal('select n from booking'))[0]?.['n']).toBe(stored)
      })
    })

    it.each<[string, Step, unknown]>([
      ['other', async ({ guests }) => guests.insert({ id: 1 }) ?? accept((await guests.get(1)).n), 1],
      ['price', async ({ rooms, prices }) => (await rooms.get(3)) ?? accept((await prices.get(1))?.n ?? null), 5],
    ])("meets the prepared row of %s through a trigger or another command's read", async (name, use, result) => {
      const shop = await start(name === 'other')
      const commit = await shop.prepare(name)
      const locked = vi.fn()
      const results = shop.batch(
        async ({ rooms, prices }) => void ((await rooms.get(2)) ?? (await prices.get(1))),
        async (tables) => locked(await tables.rooms.get(1)) ?? use(tables, null),
      )
      await vi.waitFor(() => expect(locked).toHaveBeenCalled(), { timeout: 20_000, interval: 2 })
      await Promise.race([results, setTimeout(300)])
      await commit()
      expect(await results).toEqual([null, result])
    })

    it('stays batched after a command has created the parent', async () => {
      const shop = await start()
      // Handlers that run together share their signal.
      const signals = new Set()
      const book: Step = async ({ rooms, bookings }, { position, signal }) => {
        if ((await rooms.get(2)) === null) rooms.insert({ id: 2 })
        bookings.insert({ id: position })
        signals.add(signal)
      }
      await shop.batch(...Array(20).fill(book))
      expect(signals.size).toBe(1)
    })

    it('adds to a hot list in two waves, although each command finds the rows of the earlier ones', async () => {
      const shop = await start()
      const book: Step = async ({ rooms, bookings }, { position }) => {
        await rooms.get(1)
        bookings.insert({ id: position, room: 1, n: (await bookings.find({ room: 1 })).length })
      }
      const sent = vi.spyOn(RowCache.prototype, 'load')
      afterTest(() => sent.mockRestore())
      await shop.batch(...Array(20).fill(book))
      expect([sent.mock.calls.length, await shop.runExternal('select max(n) as n from booking')]).toEqual([2, [{ n: 19 }]])
    })

    it('does not wait for other tables, and outlasts a transaction that stays prepared', async () => {
      const shop = await start()
      const count: Step = async ({ rooms, bookings }) => (await rooms.get(1)) && accept((await bookings.find({ room: 1 })).length)
      const commitOther = await shop.prepare('other')
      expect(await shop.batch(count)).toEqual([0])
      await commitOther()
      const commit = await shop.prepare('booking')
      const counted = shop.batch(count)
      await setTimeout(1_500)
      await commit()
      expect(await counted).toEqual([1])
    })

    if (engine === 'mariadb')
      it('finds a row of a readOnly table that another transaction replaces', async () => {
        const shop = await start()
        for (const step of ['insert into price values (9, 1, 4)', 'begin', 'delete from price where id = 1']) await shop.runExternal(step)
        const locked = vi.fn()
        const results = shop.batch(async ({ rooms, prices }) => locked(await rooms.get(1)) ?? accept((await prices.get(1))?.n ?? null))
        await vi.waitFor(() => expect(locked).toHaveBeenCalled(), { timeout: 20_000, interval: 2 })
        await setTimeout(200)
        for (const step of ['insert into price values (2, 1, 5)', 'commit']) await shop.runExternal(step)
        expect(await results).toEqual([5])
      })

    it('writes after the lock of a row that is not stored yet', async () => {
      const shop = await start()
      await shop.hotel.runExternal('begin; insert into room values (2)')
      const results = shop.batch(
        async ({ rooms }) => void ((await rooms.get(2)) ?? rooms.insert({ id: 2 })),
        async ({ rooms, bookings }) => (await rooms.get(2)) && bookings.add(1, { n: 1 }),
      )
      const waiters = 'select from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))'
      await vi.waitFor(async () => expect(await shop.hotel.runExternal(waiters)).not.toEqual([]), { timeout: 20_000, interval: 2 })
      await setTimeout(200)
      await shop.runExternal('insert into booking values (1, 2, 5)')
      await shop.hotel.runExternal('rollback')
      await results
      expect(await shop.runExternal('select n from booking')).toEqual([{ n: 6 }])
    })
  },
)

it.skipIf(missing !== null)(
  "answers a handler's read while its write to another database is still waiting",
  { timeout: 60_000 },
  async () => {
    const prices = await openDatabase('sqlite', 'create table price (id int primary key); insert into price values (1)', 'prices')
    const { handle, runExternal } = await openDatabase('postgres', 'create table line (id int primary key)')
    const shop = await startSteps({
      line: table<Row>(handle, 'line'),
      price: table<Row>(prices.handle, 'price', { readOnly: true }).key('id'),
    } as never)
    for (const statement of ['begin', 'insert into line values (1)']) await runExternal(statement)
    let runs = 0
    const outcomes = await shop.alone(async ({ line, price }) => {
      line.insert({ id: 1 })
      const row = await price.get(1)
      runs += 1
      await runExternal('rollback')
      return accept(row)
    })
    expect([outcomes, runs]).toEqual([[{ id: 1 }], 1])
  },
)
