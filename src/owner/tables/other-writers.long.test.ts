/** Tests commands that declare `tables` against another program, which commits at the worst moment. */
import pg from 'pg'
import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { asOwnRole, openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import type { Database, InternalSelectOptions } from '../../databases/contract.ts'
import { tableCatalog } from '../../databases/postgres/catalog/declared-tables.ts'
import { MysqlBranch } from '../../databases/mysql/branch.ts'
import { PostgresBranch } from '../../databases/postgres/branch.ts'
import { newGid } from '../../../test/support/databases/engines.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import type { mysql } from '../../entries/mysql.ts'
import { postgres } from '../../entries/postgres.ts'
import { accept, command, defineApp, reject, table } from '../../entries/index.ts'

type Row = { id: string; n: number; tag: string }

const columns = 'n integer not null default 0, tag varchar(9)'
const triggers = {
  postgres: `create function open_account() returns trigger language plpgsql as $$ begin
      if new.tag = 'own' then insert into opened (id, n) values (new.id || '+', 100); end if; return new; end $$;
    create trigger open_account after update on signup for each row execute function open_account()`,
  mariadb: `create trigger open_account after update on signup for each row insert into opened (id, n) select concat(new.id, '+'), 100 from dual where new.tag = 'own'`,
}

const waitingOnPostgres = 'select from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))'

async function start(engine: 'postgres' | 'mariadb', handlerTimeoutMs = 10_000) {
  const names = ['plain', 'signup', 'opened', 'fixed', 'child', 'price', 'second']
  const { handle, runExternal } = await openDatabase(
    engine,
    `${['plain', 'signup', 'opened', 'child', 'price'].map((name) => `create table ${name} (id varchar(9) primary key, ${columns});`).join('')}
    ${engine === 'postgres' ? 'create domain padded as char(9);' : ''}
    create table fixed (id ${engine === 'postgres' ? 'padded' : 'char(9)'} primary key, ${columns});
    create table second (number integer primary key, id varchar(9) not null unique, ${columns});
    ${triggers[engine]}`,
  )
  const shop = await startSteps(
    Object.fromEntries(names.map((name) => [name, table<Row>(handle, name, { readOnly: name === 'price' }).key('id')])),
    { handlerTimeoutMs },
  )
  async function isWaiting(): Promise<boolean> {
    if (engine === 'postgres') return (await runExternal(waitingOnPostgres)).length > 0
    const running = await runExternal(`select 1 from information_schema.processlist
      where db = database() and id <> connection_id() and info rlike 'for update|^update|^delete'`)
    const [waits] = await runExternal("show global status like 'innodb_row_lock_current_waits'")
    return running.length > 0 && Number(waits?.['Value']) > 0
  }
  /** Takes a lock, and starts the commands. As soon as they wait for the lock, runs the other statements and commits. */
  async function whileWaiting(lock: string, commands: () => Promise<unknown[]>, ...statements: string[]): Promise<unknown[]> {
    await runExternal('begin')
    await runExternal(lock)
    const results = commands()
    await vi.waitFor(async () => expect(await isWaiting()).toBe(true), { timeout: 20_000, interval: 2 })
    for (const statement of [...statements, 'commit']) await runExternal(statement)
    return results
  }
  const valuesOf = async (name: string, id: string) => (await runExternal(`select n from ${name} where id = '${id}'`)).map(({ n }) => n)
  return { ...shop, handle, runExternal, whileWaiting, valuesOf }
}

it.skipIf(serverMissing('postgres') !== null).each([1, 2])(
  'gives an id above the one that another program took under a lock of wave %i',
  { timeout: 60_000 },
  async (wave) => {
    const schema =
      'create table account (id int primary key); insert into account values (1), (2); create table entry (id serial primary key)'
    const { handle, runExternal } = await openDatabase('postgres', schema)
    const shop = await startSteps({
      entry: table<{ id: number }>(handle, 'entry').key('id'),
      account: table<{ id: number }>(handle, 'account').key('id'),
    })
    const takeId: Step = async ({ entry }) => accept(await entry.nextId())
    const book: Step = async (tables) => {
      for (let id = 1; id <= wave; id++) await tables.account.get(id)
      return takeId(tables, null)
    }
    await runExternal(`begin; select from account where id = ${wave} for update`)
    const results = shop.batch(takeId, book, takeId)
    await vi.waitFor(async () => expect(await runExternal(waitingOnPostgres)).not.toEqual([]), { timeout: 20_000, interval: 2 })
    const [taken] = await runExternal('insert into entry default values returning id')
    await runExternal('commit')
    const [first, booked, last] = (await results) as number[]
    expect(booked).toBeGreaterThan(Math.max(first as number, taken?.['id'] as number))
    expect(last).toBeGreaterThan(booked as number)
  },
)

it.skipIf(serverMissing('postgres') !== null)('blames no command for a migration that it has waited for', { timeout: 60_000 }, async () => {
  const { handle, runExternal } = await openDatabase('postgres', 'create table entry (id serial primary key)')
  const shop = await startSteps({ entry: table<{ id: number }>(handle, 'entry').key('id') })
  const book: Step = async ({ entry }) => {
    await entry.get(1)
    return accept(await entry.nextId())
  }
  await shop.batch(book)
  await runExternal('begin; lock table entry; alter sequence entry_id_seq rename to numbers')
  const results = shop.batch(book)
  const waits = new Set<unknown>()
  const countWaits = async (): Promise<number> => {
    for (const { at } of await runExternal(waitingOnPostgres.replace('select', 'select virtualtransaction as at'))) waits.add(at)
    return waits.size
  }
  await expect.poll(countWaits, { interval: 2 }).toBeGreaterThan(1)
  await runExternal('commit')
  expect(await results).toEqual([2])
})

describe.skipIf(serverMissing('postgres') !== null)('a command is not blamed for an earlier migration', { timeout: 60_000 }, () => {
  const book: Step = async ({ entry }) => {
    const id = await entry.nextId()
    entry.insert({ id })
    return accept(id)
  }
  async function startEntries() {
    const { handle, runExternal } = await openDatabase('postgres', 'create table entry (id serial primary key)')
    return { runExternal, ...(await startSteps({ entry: table<{ id: number }>(handle, 'entry').key('id') })) }
  }

  it('if it runs alone, and its sequence has been renamed', async () => {
    const shop = await startEntries()
    await shop.alone(book)
    await shop.runExternal('alter sequence entry_id_seq rename to numbers')
    expect(await shop.alone(book)).toEqual([2])
  })

  it('if it runs under a savepoint after a violation, and its old sequence violates a new check', async () => {
    const shop = await startEntries()
    await shop.batch(book)
    await shop.batch(({ entry }) => entry.insert({ id: 1 }))
    await shop.runExternal(`create sequence numbers start 100; alter sequence entry_id_seq owned by none;
      alter table entry alter id set default nextval('numbers'), add check (id >= 100) not valid`)
    expect(await shop.batch(book)).toEqual([100])
  })
})

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`a command${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
    it('sees what another program committed under the lock that it has awaited', async () => {
      const shop = await start(engine)
      await shop.runExternal("insert into plain (id) values ('room')")
      await shop.runExternal("insert into price (id) values ('room')")
      const read: Step = async ({ child, price }) => {
        const [found, row, { n }] = await Promise.all([child.find({ tag: 'room' }), child.get('a'), price.get('room')])
        return accept([found.length, row?.n ?? null, n])
      }
      const readUnderLock: Step = async (tables) => (await tables.plain.get('room')) && read(tables, null)
      const addUnderLock: Step = async ({ plain, child }) => (await plain.get('room')) && child.add('b', { n: 1 })
      const results = await shop.whileWaiting(
        "select id from plain where id = 'room' for update",
        () => shop.batch(read, async ({ child }) => void (await child.get('b')), addUnderLock, readUnderLock),
        "insert into child values ('a', 5, 'room'), ('b', 5, null)",
        'update price set n = 7',
      )
      expect([results.at(-1), await shop.valuesOf('child', 'b')]).toEqual([[1, 5, 7], [6]])
    })

    it.each([
      ['get', true],
      ['get', false],
      ['find', true],
      ['find', false],
    ])('reads after the lock of a row that is not stored yet (%s, its own: %s)', async (method, isOwn) => {
      const shop = await start(engine)
      const create: Step = async ({ plain, child }) =>
        void ((await Promise.all([plain.get('room'), child.find({ tag: 'room' })])) && plain.insert({ id: 'room' }))
      const count: Step = async (tables) => {
        if (isOwn) tables.plain[method === 'get' ? 'upsert' : 'insert']({ id: 'room' })
        await (method === 'get' ? tables.plain.get('room') : tables.plain.find({ id: 'room' }))
        return accept((await tables.child.find({ tag: 'room' })).length)
      }
      const results = await shop.whileWaiting(
        "insert into plain (id) values ('room')",
        () => shop.batch(...(isOwn ? [] : [create]), count),
        "insert into child values ('a', 5, 'room')",
        "delete from plain where id = 'room'",
      )
      expect(results.at(-1)).toBe(1)
    })

    // The insert of the room may wait for another program, whose rows must get lower numbers and earlier times.
    it.each<[string, object, boolean]>([
      ['id serial', {}, true],
      ['id int', {}, false],
      ...((engine === 'mariadb'
        ? [
            ['id serial', { id: null }, true],
            ['id serial', { id: 0 }, true],
            ['at datetime(6) default current_timestamp(6)', {}, true],
            ['at datetime default current_timestamp', {}, true],
          ]
        : [
            ['at timestamptz default clock_timestamp()', {}, true],
            ['at timestamptz default now()', {}, false],
          ]) as never[]),
    ])('fills in %s after the lock of a new row, given %o: %s', async (column, given, followsLock) => {
      const { handle } = await openDatabase(engine, `create table room (id int primary key); create table log (${column}, who int)`)
      const shop = await startSteps({ room: table<{ id: number }>(handle, 'room').key('id'), log: table(handle, 'log') })
      const runCall = vi.spyOn((engine === 'mariadb' ? MysqlBranch : PostgresBranch).prototype, 'runCall')
      afterTest(() => runCall.mockRestore())
      await shop.batch(
        ({ room, log }) => log.insert({ ...given, who: 1 }) ?? room.insert({ id: 1 }),
        async ({ room, log }) => (await room.get(1)) && log.insert({ ...given, who: 2 }),
      )
      const inserted = runCall.mock.calls.flatMap(([call]) =>
        call.method === 'insertMany' ? call.rows.map(({ who }) => who ?? 'room') : [],
      )
      expect(inserted).toEqual(followsLock ? [1, 'room', 2] : [1, 2, 'room'])
    })

    if (engine === 'mariadb')
      it('marks an update after the lock of a new row', async () => {
        const { handle, runExternal } = await openDatabase(
          engine,
          `create table room (id int primary key, at datetime(6) default current_timestamp(6));
          create table tally (id int primary key, n int, at datetime(6) on update current_timestamp(6)); insert into tally values (1, 0, null)`,
        )
        const shop = await startSteps({
          room: table<{ id: number }>(handle, 'room').key('id'),
          tally: table<{ id: number }>(handle, 'tally').key('id'),
        })
        await shop.batch(
          async ({ room, tally }) => (await tally.get(1)) && (tally.add(1, { n: 1 }) ?? room.insert({ id: 1 })),
          async ({ room, tally }) => (await room.get(1)) && tally.add(1, { n: 1 }),
        )
        expect(await runExternal('select n, tally.at > room.at as is_later from room, tally')).toEqual([{ n: 2, is_later: 1 }])
      })

    it.each([true, false])('writes after the lock of a row that is not stored yet (its own: %s)', async (isOwn) => {
      const shop = await start(engine)
      const create: Step = async ({ plain }) => void ((await plain.get('room')) ?? plain.insert({ id: 'room' }))
      const add: Step = async ({ plain, child }) => {
        if (isOwn) plain.upsert({ id: 'room' })
        if (await plain.get('room')) child.add('a', { n: 1 })
      }
      await shop.whileWaiting(
        "insert into plain (id) values ('room')",
        () => shop.batch(({ child }) => child.add('b', { n: 1 }), ...(isOwn ? [] : [create]), add),
        "insert into child values ('a', 5, 'room')",
        "delete from plain where id = 'room'",
      )
      expect(await shop.valuesOf('child', 'a')).toEqual([6])
    })

    it('does not overwrite a row that another program inserts after it was read as missing', async () => {
      const shop = await start(engine)
      const nothing: Step = () => {}
      const fireTrigger: Step = ({ signup }) => signup.update('s', { n: 1 })
      const cases: [table: string, spelling: string, between: Step][] = [
        ['plain', '', nothing],
        ['plain', '', fireTrigger],
        ['fixed', '', nothing],
        ['fixed', '', ({ fixed }) => fixed.upsert({ id: 'é', n: 1 })],
        ['fixed', ' ', nothing],
      ]
      for (const form of ['batch', 'alone'] as const) {
        for (const [index, [name, spelling, between]] of cases.entries()) {
          const id = `${form}é${index}`
          let isFirst = true
          const raise: Step = async (tables) => {
            const row = await tables[name].get(id)
            if (isFirst) await shop.runExternal(`insert into ${name} (id, n) values ('${id}', 100)`)
            isFirst = false
            between(tables, null)
            tables[name].upsert({ id: id + spelling, n: (row?.n ?? 0) + 1 })
          }
          expect([await shop[form](raise), await shop.valuesOf(name, id)], id).toEqual([[null], [101]])
        }
      }
    })

    it('does not change a row that another program inserts, whether the handler writes before or after it reads null', async () => {
      const shop = await start(engine)
      const raise = (id: string, createsRow: boolean): Step => {
        let isFirst = true
        return async ({ plain }) => {
          plain.add(id, { n: 1 })
          if (createsRow) plain.upsert({ id })
          const row = await plain.get(id)
          if (isFirst) await shop.runExternal(`insert into plain (id, n) values ('${id}', 100)`)
          isFirst = false
          if (row !== null) plain.update(id, { n: row.n + 5 })
        }
      }
      const setUncertain: Step = async ({ plain }) => {
        await plain.get('c')
        await shop.runExternal("insert into plain (id, n) values ('c', 100)")
        plain.update('c', { n: ' 1' })
      }
      for (const step of [raise('a', true), raise('b', false), setUncertain]) await shop.batch(step)
      expect(await shop.runExternal('select n from plain order by id')).toEqual([{ n: 106 }, { n: 100 }, { n: 100 }])
    })

    it('adds to a row that was missing before the lock under which another program has inserted it', async () => {
      const shop = await start(engine)
      await shop.runExternal("insert into plain (id) values ('room')")
      const add: Step = async ({ plain, child }) => {
        await child.get('a')
        await plain.get('room')
        child.add('a', { n: 1 })
      }
      await shop.whileWaiting(
        "select id from plain where id = 'room' for update",
        () => shop.batch(add),
        "insert into child values ('a', 5, null)",
      )
      expect(await shop.valuesOf('child', 'a')).toEqual([6])
    })

    it('does not delete a row that another program inserts after it was read as missing, even if the row is in doubt', async () => {
      const shop = await start(engine)
      for (const form of ['batch', 'alone'] as const) {
        let isFirst = true
        const renew: Step = async ({ plain, signup }) => {
          const row = await plain.get(form)
          if (isFirst) await shop.runExternal(`insert into plain (id, n) values ('${form}', 100)`)
          isFirst = false
          signup.update('s', { n: 1 })
          plain.delete(form)
          plain.insert({ id: form, n: (row?.n ?? 0) + 1 })
        }
        expect([await shop[form](renew), await shop.valuesOf('plain', form)]).toEqual([[null], [101]])
      }
    })

    it('does not delete a row that another program inserts after a pending read has found it missing', async () => {
      const shop = await start(engine)
      let isFirst = true
      const take: Step = async ({ plain }) => {
        const [row] = await Promise.all([plain.get('gift'), plain.delete('gift')])
        if (isFirst) await shop.runExternal("insert into plain (id, n) values ('gift', 100)")
        isFirst = false
        return accept(row?.n ?? 0)
      }
      const [taken] = await shop.batch(take)
      expect([taken, ...(await shop.valuesOf('plain', 'gift'))].filter((n) => n === 100)).toHaveLength(1)
      await shop.runExternal("insert into plain (id, n) values ('stored', 7)")
      const swap: Step = async ({ plain }) => accept((await Promise.all([plain.get('stored'), plain.upsert({ id: 'stored', n: 8 })]))[0].n)
      expect([await shop.alone(swap), await shop.valuesOf('plain', 'stored')]).toEqual([[7], [8]])
    })

    it("does not take another program's row for the one that its own SQL creates unless it exists", async () => {
      const shop = await start(engine)
      const writes: Record<string, (plain: Parameters<Step>[0], id: string, n: number, database: Database) => unknown> = {
        update: (plain, id, n) => plain.update(id, { n }),
        upsert: (plain, id, n) => plain.upsert({ id, n }),
        renew: (plain, id, n) => plain.delete(id) ?? plain.insert({ id, n }),
        prune: (plain, id, n, { sql }) => plain.update(id, { n }) ?? sql`delete from plain where id = ${id} and n = 1`,
        throw: (plain, id, n) => plain.update(id, { n }) ?? expect(n).toBe(101),
      }
      // The other program inserts in the first run, or after a run in which the row was the handler's own.
      for (const [id, insertsAt] of [...Object.keys(writes).map((name) => [name, 0] as const), ['upsert2', 1] as const]) {
        let runs = 0
        const raise: Step = async ({ plain }, { databases: { database } }) => {
          const row = await plain.get(id)
          if (runs++ === insertsAt) await shop.runExternal(`insert into plain (id, n) values ('${id}', 100)`)
          await database.upsertMany('plain', ['id'], [{ id, tag: 'seen' }])
          await writes[id.replace('2', '')]?.(plain, id, (row?.n ?? 0) + 1, database)
        }
        expect([await shop.alone(raise), await shop.valuesOf('plain', id)], id).toEqual([[null], [101]])
      }
    })

    it('changes a row that its own SQL has created, after that SQL or an earlier command of the batch has deleted the key', async () => {
      const shop = await start(engine)
      await shop.runExternal("insert into plain (id) values ('a')")
      const create: Step = async ({ plain }, { databases: { database } }) => {
        if ((await plain.get('a')) === null) await database.sql`insert into plain (id, n) values ('a', 5)`
        plain.add('a', { n: 1 })
      }
      expect([await shop.alone(({ plain }) => plain.delete('a'), create), await shop.valuesOf('plain', 'a')]).toEqual([[null, null], [6]])
      const recreate: Step = async (tables, context) => (await context.databases.database.sql`delete from plain`) && create(tables, context)
      expect([await shop.alone(recreate), await shop.valuesOf('plain', 'a')]).toEqual([[null], [6]])
    })

    it('overwrites no row if another program takes the first free key several times', async () => {
      const shop = await start(engine)
      const takeSeat: Step = async ({ plain }) => {
        let seat = 0
        while ((await plain.get(`${seat}`)) !== null) seat += 1
        if (seat < 4) await shop.runExternal(`insert into plain (id, n) values ('${seat}', 100)`)
        plain.upsert({ id: `${seat}`, n: 1 })
        return accept(seat)
      }
      expect(await shop.alone(takeSeat)).toEqual([4])
    })

    it('writes to another stored row in each run, next to a missing or pending read', async () => {
      const shop = await start(engine)
      await shop.runExternal(`insert into fixed (id) values ${Array.from({ length: 99 }, (_, n) => `('é${n}')`)}`)
      let slot = 0
      const writes: ((fixed: Parameters<Step>[0], id: string) => unknown)[] = [
        (fixed, id) => fixed.add(id, { n: 1 }),
        (fixed, id) => fixed.upsert({ id, n: 1 }, { add: ['n'] }),
      ]
      for (const write of writes) {
        const afterMissing: Step = async ({ fixed }) => (await fixed.get('fermé')) ?? write(fixed, `é${slot++}`)
        const whilePending: Step = async ({ fixed }) => void (await Promise.all([fixed.get(`é${slot}`), write(fixed, `é${slot++}`)]))
        const whileOtherPending: Step = async ({ fixed }) => void (await Promise.all([fixed.get('é98'), write(fixed, `é${slot++}`)]))
        expect([await shop.batch(afterMissing), await shop.alone(whilePending, whileOtherPending)]).toEqual([[null], [null, null]])
      }
      expect(await shop.runExternal('select id from fixed where n = 1')).toHaveLength(6)
    })

    it('adds to a row that it has deleted and upserted while a read was pending', async () => {
      const shop = await start(engine)
      await shop.runExternal("insert into plain (id) values ('a')")
      const renew: Step = async ({ plain }) => {
        plain.delete('a')
        await Promise.all([plain.get('a'), plain.upsert({ id: 'a' })])
        plain.add('a', { n: 5 })
      }
      expect([await shop.batch(renew), await shop.valuesOf('plain', 'a')]).toEqual([[null], [5]])
    })

    it('upserts a missing row that it has created itself, by a trigger or under another spelling', async () => {
      const shop = await start(engine)
      for (const form of ['batch', 'alone'] as const) {
        await shop.runExternal(`insert into signup (id) values ('${form}')`)
        const byTrigger: Step = async ({ signup, opened }) => {
          await opened.get(`${form}+`)
          signup.update(form, { tag: 'own' })
          opened.upsert({ id: `${form}+`, n: 1 }, { add: ['n'] })
        }
        const bySpelling: Step = async ({ fixed }) => {
          const ids = [`${form}é`, `${form}é `]
          await Promise.all(ids.map((id) => fixed.get(id)))
          for (const id of [...ids, `${form}é  `]) fixed.upsert({ id, n: 1 }, { add: ['n'] })
        }
        expect(await shop[form](byTrigger, bySpelling)).toEqual([null, null])
        expect([await shop.valuesOf('opened', `${form}+`), await shop.valuesOf('fixed', `${form}é`)]).toEqual([[101], [3]])
      }
    })

    it('upserts many stored rows after a key that only the database can compare was missing', async () => {
      const shop = await start(engine)
      const ids = Array.from({ length: 20 }, (_, n) => `row${n}`)
      await shop.runExternal(`insert into fixed (id) values ${ids.map((id) => `('${id}')`)}`)
      const raiseAll: Step = async ({ fixed }) => {
        await fixed.get('é')
        for (const id of ids) fixed.upsert({ id, n: 1 }, { add: ['n'] })
      }
      expect([await shop.batch(raiseAll), await shop.runExternal('select distinct n from fixed')]).toEqual([[null], [{ n: 1 }]])
    })

    it('writes to a row that was missing, and that find has returned since', async () => {
      const shop = await start(engine)
      const step: Step = async ({ plain, fixed }) => {
        // A read after a write with a key that only the database can compare makes the command run alone.
        fixed.upsert({ id: 'é' })
        await Promise.all([fixed.get('é'), plain.get('late')])
        await shop.runExternal("insert into plain values ('late', 5, 'new')")
        for (const { id } of await plain.find({ tag: 'new' })) plain.add(id, { n: 1 })
      }
      expect([await shop.batch(step), await shop.valuesOf('plain', 'late')]).toEqual([[null], [6]])
      let isFirst = true
      const batched: Step = async ({ fixed }) => {
        await fixed.get('làte')
        if (isFirst) await shop.runExternal("insert into fixed values ('làte', 5, 'new')")
        isFirst = false
        if ((await fixed.find({ tag: 'new' })).length > 0) fixed.add('làte', { n: 1 })
      }
      expect([await shop.batch(batched), await shop.valuesOf('fixed', 'làte')]).toEqual([[null], [6]])
    })

    it('reads and writes a row that another program replaces by delete and insert', async () => {
      const shop = await start(engine)
      let number = 100
      for (const name of ['plain', 'second']) {
        const cases: [Step, result: unknown, values: number[]][] = [
          [async (tables) => accept((await tables[name].get('pen'))?.n), 5, [5]],
          [async (tables) => accept((await tables[name].find({ id: 'pen' })).length), 1, [5]],
          [(tables) => tables[name].add('pen', { n: 1 }), null, [6]],
          [(tables) => tables[name].update('pen', { n: 1 }), null, [1]],
          [(tables) => tables[name].delete('pen'), null, []],
        ]
        const remove = `delete from ${name} where id = 'pen'`
        const insert = (n: number) => `insert into ${name} values (${name === 'second' ? `${number--}, ` : ''}'pen', ${n}, null)`
        for (const form of ['batch', 'alone'] as const) {
          for (const [step, result, values] of cases) {
            for (const statement of [remove, insert(0)]) await shop.runExternal(statement)
            const results = await shop.whileWaiting(remove, () => shop[form](step), insert(5))
            expect([results, await shop.valuesOf(name, 'pen')], `${name} ${form} ${step}`).toEqual([[result], values])
          }
        }
      }
    })
  })
})

const noMariadb = serverMissing('mariadb')

// A batch on MariaDB waits for locks only after a conflict, so this test uses a transaction of its own.
it.skipIf(noMariadb !== null)(`a locking read on MariaDB does not miss a replaced row${skipSuffix(noMariadb)}`, async () => {
  const shop = await start('mariadb')
  await shop.runExternal("insert into second values (9, 'pen', 0, null)")
  const participant = await (shop.handle as ReturnType<typeof mysql>).connect()
  afterTest(() => participant.close())
  const branch = await participant.begin({ gid: 'replaced', statementTimeoutMs: 30_000 })
  const options: InternalSelectOptions = { rowKey: ['id'] }
  const read = () => branch.database.selectIn('second', 'id', ['pen'], options)
  const result = await shop.whileWaiting("delete from second where id = 'pen'", read, "insert into second values (1, 'pen', 5, null)")
  await branch.abort()
  expect(result).toMatchObject([{ n: 5 }])
})

it.skipIf(noMariadb !== null)(
  `a command does not overwrite a row that AUTO_INCREMENT gave its reserved id${skipSuffix(noMariadb)}`,
  async () => {
    const { handle, runExternal } = await openDatabase('mariadb', 'create table line (id integer auto_increment primary key, n integer)')
    const shop = await startSteps({ line: table<{ id: number }>(handle, 'line').key('id') })
    let runs = 0
    const create: Step = async ({ line }, { databases: { database } }) => {
      const id = await line.nextId()
      if (++runs === 1) await runExternal('insert into line (n) values (100)')
      await database.sql`insert ignore into line (id) values (${id})`
      line.update(id, { n: 1 })
    }
    expect([await shop.alone(create), await runExternal('select n from line order by id')]).toEqual([[null], [{ n: 100 }, { n: 1 }]])
  },
)

const noPostgres = serverMissing('postgres')

describe.skipIf(noPostgres !== null)(`on PostgreSQL${skipSuffix(noPostgres)}`, { timeout: 60_000 }, () => {
  it.each(['read committed', 'repeatable read'] as const)(
    'upserts a key that it rounds, and so has not found, next to %s',
    async (isolation) => {
      const other = await openDatabase('postgres', 'create table log (id integer)', 'other')
      const log = table(postgres('other', { url: String(other.handle.options['url']), isolation }), 'log')
      const { handle, runExternal } = await openDatabase(
        'postgres',
        "create table slot (at timestamptz(0) primary key, n integer); insert into slot values ('2030-01-01Z', 0)",
      )
      const shop = await startSteps({ slot: table<{ at: Date }>(handle, 'slot').key('at'), log }, { home: handle })
      const at = new Date('2030-01-01T00:00:00.1Z')
      const step: Step = async ({ slot }) => (await slot.get(at)) ?? slot.upsert({ at, n: 1 }, { add: ['n'] })
      expect([await shop.batch(step, step), await shop.alone(step)].flat()).toEqual([null, null, null])
      expect(await runExternal('select n from slot')).toEqual([{ n: 3 }])

      let runs = 0
      const upsertsNewKey: Step = async ({ slot }) => {
        const next = new Date(at.getTime() + ++runs * 1_000)
        return (await slot.get(next)) ?? slot.upsert({ at: next, n: 1 })
      }
      expect([await shop.batch(upsertsNewKey), runs]).toEqual([[null], 1])
    },
  )

  it('upserts a row that the handler has not found, because a trigger changes the key', async () => {
    const { handle, runExternal } = await openDatabase(
      'postgres',
      `create table member (mail text primary key, n integer); insert into member values ('ann', 0);
        create function fold() returns trigger language plpgsql as $$ begin new.mail = lower(new.mail); return new; end $$;
        create trigger fold before insert on member for each row execute function fold()`,
    )
    const shop = await startSteps({ member: table<{ mail: string }>(handle, 'member').key('mail') })
    const step: Step = async ({ member }) => (await member.get('Ann')) ?? member.upsert({ mail: 'Ann', n: 1 }, { add: ['n'] })
    expect([await shop.batch(step, step), await runExternal('select n from member')]).toEqual([[null, null], [{ n: 2 }]])
  })

  it('locks the row of an upsert that changes no column, even if another program is just inserting that row', async () => {
    const shop = await start('postgres')
    const ensure: Step = async ({ plain, child }) => {
      plain.upsert({ id: 'a' })
      await child.get('a')
      return accept(await shop.runExternal('select id from plain for update skip locked'))
    }
    expect(await shop.whileWaiting("insert into plain (id) values ('a')", () => shop.alone(ensure))).toEqual([[]])
  })

  it('adds to a row that its upsert could not lock, and that another program has deleted since', async () => {
    const shop = await start('postgres')
    // A statement-level trigger rules out DO UPDATE.
    await shop.runExternal(`create function nothing() returns trigger language plpgsql as 'begin return null; end';
      create trigger nothing after update on plain execute function nothing()`)
    let isFirst = true
    const count: Step = async ({ plain, child }) => {
      plain.upsert({ id: 'a' })
      await child.get('a')
      if (isFirst) await shop.runExternal("delete from plain where id = 'a'")
      isFirst = false
      plain.add('a', { n: 1 })
    }
    const results = await shop.whileWaiting("insert into plain (id) values ('a')", () => shop.alone(count))
    expect([results, await shop.valuesOf('plain', 'a')]).toEqual([[null], [1]])
  })

  it("does not let a trigger mark another program's row as deleted", async () => {
    const shop = await start('postgres')
    await shop.runExternal(`create function keep() returns trigger language plpgsql as
      $$ begin update plain set tag = 'deleted' where id = old.id; return null; end $$;
      create trigger keep before delete on plain for each row execute function keep()`)
    let isFirst = true
    const take: Step = async ({ plain }) => {
      const row = await plain.get('a')
      if (isFirst) await shop.runExternal("insert into plain (id, n) values ('a', 100)")
      isFirst = false
      plain.delete('a')
      return accept(row?.n ?? 0)
    }
    expect(await shop.alone(take)).toEqual([100])
  })

  it("protects a missing row under the handler's own search path, and refuses two paths", async () => {
    const shop = await start('postgres')
    await shop.runExternal('create schema tenant; create table tenant.plain (like plain including all)')
    let runs = 0
    const raise: Step = async ({ plain }, { databases: { database } }) => {
      await database.sql`set local search_path = tenant`
      const row = await plain.get('a')
      if (runs++ === 0) await shop.runExternal("insert into tenant.plain (id, n) values ('a', 100)")
      plain.update('a', { n: (row?.n ?? 0) + 1 })
    }
    expect([await shop.alone(raise), await shop.valuesOf('tenant.plain', 'a')]).toEqual([[null], [101]])
    const restorePath: Step = async ({ plain }, { databases: { database } }) => {
      await database.sql`set local search_path = tenant`
      const row = await plain.get('b')
      if (row === null) await shop.runExternal("insert into tenant.plain (id, n) values ('b', 100)")
      plain.update('b', { n: (row?.n ?? 0) + 1 })
      await database.sql`set local search_path = public`
    }
    expect([await shop.alone(restorePath), await shop.valuesOf('tenant.plain', 'b')]).toEqual([[null], [101]])
    await shop.runExternal("insert into plain (id) values ('a')")
    const addToTenant: Step = async ({ plain }, { databases: { database } }) => {
      await plain.get('a')
      await database.sql`set local search_path = tenant`
      plain.add('a', { n: 1 })
    }
    await shop.whileWaiting(
      "delete from tenant.plain where id = 'a'",
      () => shop.alone(addToTenant),
      "insert into tenant.plain values ('a', 5)",
    )
    expect(await shop.valuesOf('tenant.plain', 'a')).toEqual([6])
    const move: Step = async ({ plain }, { databases: { database } }) => {
      plain.delete('c')
      await Promise.all([database.sql`set local search_path = tenant`, plain.get('c'), database.sql`set local search_path = public`])
    }
    const inOtherZone: Step = async ({ plain }, { databases: { database } }) => {
      if ((await plain.get('d')) === null) await database.sql`insert into plain (id) values ('d')`
      await database.sql`set local timezone = 'Europe/Berlin'`
      plain.add('d', { n: 1 })
    }
    expect(await shop.alone(move, inOtherZone)).toEqual([expect.stringContaining('several search paths'), null])
  })

  it('keeps the search path that a trigger sets from later commands, and refuses to rely on a missing row under it', async () => {
    const shop = await start('postgres')
    await shop.runExternal(`create schema tenant; create table tenant.plain (like plain including all); create table tenant.child (like child);
      create function set_config(name text) returns text language sql return name;
      create function use_tenant(name text) returns text language sql return set_config(name, 'tenant', true);
      create function enter() returns trigger language plpgsql as $$ begin perform use_tenant('search' || '_path'); return new; end $$;
      create trigger enter after insert on child for each row execute function enter()`)
    const enter =
      (id: string): Step =>
      ({ child }) =>
        child.insert({ id })
    expect(await shop.batch(enter('a'), ({ plain }) => plain.insert({ id: 'a' }), enter('b'))).toEqual([null, null, null])
    expect(await shop.valuesOf('plain', 'a')).toEqual([0])
    const raise: Step = async (tables) => {
      const row = await tables.plain.get('c')
      enter('c')(tables, null)
      tables.plain.update('c', { n: row?.n ?? 0 })
    }
    expect(await shop.alone(raise)).toEqual([expect.stringContaining('under several search paths')])
  })

  it.each([
    ["perform set_config('app.actor', 'ann', true);", ''],
    ['insert into seen values (1);', "create table seen (id integer check (set_config('app.actor', 'ann', true) <> ''))"],
    [
      'new.actor := (table entering);',
      `create function enter() returns text return set_config('app.actor', 'ann', true); create view entering as select enter()`,
    ],
    ['', '', "when (set_config('app.actor', 'ann', true) <> '')"],
  ])("shows a trigger's setting to its own command only, despite triggersSet: %s", async (body, schema, condition = '') => {
    const { handle, runExternal } = await openDatabase(
      'postgres',
      `create table post (id integer, actor text default nullif(current_setting('app.actor', true), ''));
        create table login (actor text); ${schema};
        create function note() returns trigger language plpgsql as $$ begin ${body} return new; end $$;
        create trigger note after insert on login for each row ${condition} execute function note()`,
    )
    const shop = await startSteps({ post: table(handle, 'post'), entered: table(handle, 'login', { triggersSet: [] }) })
    await shop.batch(
      ({ post }) => post.insert({ id: 1 }),
      ({ entered, post }) => void [entered.insert({ actor: 'ann' }), post.insert({ id: 2 })],
      ({ post }) => post.insert({ id: 3 }),
    )
    expect(await runExternal('select id from post where actor is not null')).toEqual([{ id: 2 }])
  })

  it("does not overwrite another program's row with a reserved id that it has read as missing", async () => {
    const { handle, runExternal } = await openDatabase('postgres', 'create table line (id serial primary key, n integer)')
    const shop = await startSteps({ line: table<{ id: number }>(handle, 'line').key('id') })
    const clear: Step = async ({ line }) => {
      const id = await line.nextId()
      if ((await line.get(id)) === null && id === 1) await runExternal('insert into line values (1, 100)')
      line.update(id, { n: 0 })
    }
    expect([await shop.alone(clear), await runExternal('select n from line')]).toEqual([[null], [{ n: 100 }]])
  })

  it('is postponed if the check of a missing row waits for an ALTER TABLE that waits for the batch', async () => {
    const shop = await start('postgres', 2_000)
    let altered: unknown
    const create: Step = async ({ plain }, { databases: { database } }) => {
      if ((await plain.get('b')) === null) await database.sql`insert into plain (id) values ('b')`
      altered ??= shop.runExternal('alter table plain add column other integer')
      await database.sql`select pg_sleep(0.05)`
      plain.add('b', { n: 1 })
    }
    expect([await shop.alone(create), await altered, await shop.valuesOf('plain', 'b')]).toEqual([[null], [], [1]])
  })

  it("refuses to change a row that was missing, if the user's pool has no connection for the check", async () => {
    let url = ''
    await openDatabase('postgres', `create table plain (id text primary key, ${columns})`, 'shop', async (given) => (url = given))
    const pool = new pg.Pool({ connectionString: url, max: 2 })
    afterTest(() => pool.end())
    const shop = await startSteps({ plain: table<Row>(postgres('shop', { pool }), 'plain').key('id') }, { handlerTimeoutMs: 500 })
    const create: Step = async ({ plain }, { databases: { database } }) => {
      if ((await plain.get('a')) === null) await database.sql`insert into plain (id) values ('a')`
      plain.add('a', { n: 1 })
    }
    expect(await shop.alone(create)).toEqual([expect.stringContaining('No second connection')])
  })

  it("leaves the settings of the user's pool alone if no function changes a setting", async () => {
    let url = ''
    await openDatabase('postgres', 'create table note (region text)', 'shop', async (given) => (url = given))
    const pool = new pg.Pool({ connectionString: url, max: 3 }).on('connect', (client) => void client.query("set app.region = 'eu'"))
    afterTest(() => pool.end())
    const shop = await startSteps({ note: table(postgres('shop', { pool }), 'note') })
    await shop.batch(({ note }) => note.insert({ region: 'a' }))
    const read: Step = async (_, { databases: { database } }) => accept(await database.sql`select current_setting('app.region') as region`)
    expect(await shop.alone(read)).toEqual([[{ region: 'eu' }]])
  })

  it.each(["set_config('app.actor', 'ann', true)", 'enter()'])(
    'keeps a setting that a view makes from the next command: %s',
    async (call) => {
      const { handle, runExternal } = await openDatabase(
        'postgres',
        `${call === 'enter()' ? "create function enter() returns text return set_config('app.actor', 'ann', true);" : ''}
      create view login as select 1 as id, ${call}; create table note (id integer, who text default current_setting('app.actor', true))`,
      )
      const shop = await startSteps({ note: table(handle, 'note') })
      await shop.alone(
        async (_, { databases: { database } }) => accept(await database.selectIn('login', 'id', [1])),
        ({ note }) => note.insert({ id: 1 }),
      )
      expect(await runExternal('select who from note')).toEqual([{ who: '' }])
    },
  )

  it.each(["as 'insert into seen values ($1); select true'", 'begin atomic insert into seen values ($1); select true; end'])(
    'undoes what a policy writes during the read of a rejected command: %s',
    async (body) => {
      const schema = `create table doc (id integer primary key); insert into doc values (1), (2); create table seen (id integer);
        create function see(integer) returns boolean language sql ${body}`
      const { handle, runExternal } = await openDatabase('postgres', schema, 'shop', asOwnRole)
      await runExternal('alter table doc enable row level security, force row level security; create policy logged on doc using (see(id))')
      const shop = await startSteps({ doc: table<{ id: number }>(handle, 'doc').key('id') })
      await shop.batch(
        async ({ doc }) => (await doc.get(1)) && reject('no'),
        async ({ doc }) => void (await doc.get(2)),
      )
      expect(await runExternal('select distinct id from seen')).toEqual([{ id: 2 }])
    },
  )

  it.each([
    ["create function via(doc) returns boolean language sql as 'select see /* audit */ ($1.id)'", 'via(doc)'],
    ["create function via(doc, ok boolean default see(0)) returns boolean language sql as 'select ok'", 'via(doc)'],
    [
      `create function touched(doc) returns boolean language sql as 'select see($1.id)';
      create function via(d doc) returns boolean language sql as 'select d.touched'`,
      'via(doc)',
    ],
    ['', "query_to_xml('select see(1)', false, false, '') is not null"],
    ...['ändere', '"a""b"', 'long'.repeat(20)].map((name) => [
      `create function ${name}() returns boolean language sql as 'select see(1)';
      create function via() returns boolean language sql as 'select ${name}()'`,
      'via()',
    ]),
    [
      `alter table seen rename to source; create materialized view seen as table source; insert into source values (1);
      create function via() returns boolean language sql as 'refresh materialized view seen; select true'`,
      'via()',
    ],
    ["create function via() returns boolean return query_to_xml('select see(1)', false, false, '') is not null", 'via()'],
    [
      `create function via() returns boolean language plpgsql stable as $$ begin execute format('select %I(1)', 'see'); return true; end $$`,
      'via()',
    ],
    ['', "exists (select from ts_stat('select to_tsvector(see(1)::text)'))"],
    ['create domain audited as integer check (see(value))', 'id::audited > 0'],
  ])('undoes what a policy writes indirectly: %s %s', async (definition, condition) => {
    const schema = `create table doc (id integer primary key); insert into doc values (1); create table seen (id integer);
      create function see(integer) returns boolean language sql as 'insert into seen values ($1); select true'; ${definition}`
    const { handle, runExternal } = await openDatabase('postgres', schema, 'shop', asOwnRole)
    await runExternal(`alter table doc enable row level security, force row level security; create policy own on doc using (${condition})`)
    const shop = await startSteps({ doc: table<{ id: number }>(handle, 'doc').key('id') })
    await shop.batch(async ({ doc }) => (await doc.get(1)) && reject('no'))
    expect(await runExternal('select * from seen')).toEqual([])
  })

  it("counts a policy's effect as a write, although it leaves no lock", async () => {
    const schema = 'create table doc as select 1 as id; create table plain as select 1 as id; select lo_create(7)'
    const { handle, runExternal } = await openDatabase('postgres', schema, 'shop', asOwnRole)
    await runExternal(
      'alter table doc enable row level security, force row level security; create policy own on doc using (lo_unlink(7) = 1)',
    )
    const participant = await (handle as ReturnType<typeof postgres>).connect()
    afterTest(() => participant.close())
    const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
    const writes = async (name: string): Promise<boolean> => {
      await branch.database.selectIn(name, 'id', [1], { lock: false })
      await branch.detectWrites?.()
      return branch.wrote
    }
    expect([await writes('plain'), await writes('doc')]).toEqual([false, true])
    await branch.abort()
  })

  it('does not lock rows in advance if a column of the table may be a function', async () => {
    const schema = `create table doc (id integer); create table plain (id integer);
      create function touched(doc) returns boolean language sql stable as 'select true'`
    const { handle } = await openDatabase('postgres', schema)
    const participant = await (handle as ReturnType<typeof postgres>).connect()
    afterTest(() => participant.close())
    const mayWrite = (name: string) => tableCatalog.readMayWrite?.(participant.reader, name)
    expect([await mayWrite('public.Doc'), await mayWrite('plain')]).toEqual([true, false])
  })

  it.each([
    ['', '', 'when (link(new.id))'],
    ['create domain linked as integer check (link(value));', 'new.id := new.id::linked;', ''],
    ['create operator ### (function = link, rightarg = integer);', 'if ### new.id then end if;', ''],
  ])(
    'checks what a trigger writes indirectly before the next command, despite triggersSet: %s%s%s',
    async (definition, body, condition) => {
      const schema = `create table parent (id integer primary key); create table item (id integer primary key) partition by range (id);
      create table part partition of item default;
      create table child (id integer references parent deferrable initially deferred);
      create function link(integer) returns boolean language sql as 'insert into child values ($1); select true'; ${definition}
      create function added() returns trigger language plpgsql as $$ begin ${body} return new; end $$;
      create trigger added after insert on part for each row ${condition} execute function added()`
      const { handle } = await openDatabase('postgres', schema)
      const tables = { item: table(handle, 'item', { triggersSet: [] }), parent: table(handle, 'parent') }
      const shop = await startSteps(tables, { constraints: { child_id_fkey: 'no-parent' } })
      const outcomes = await shop.batch(
        ({ item }) => item.insert({ id: 1 }),
        ({ parent }) => parent.insert({ id: 1 }),
      )
      expect(outcomes).toEqual([expect.stringContaining('no-parent'), null])
    },
  )

  it('keeps a write to a row that was missing until a policy created it', async () => {
    const schema = `create table doc (id integer primary key); insert into doc values (1); create table seen (id integer primary key, n integer default 0);
      create function see(integer) returns boolean language sql as 'insert into seen values ($1) on conflict do nothing; select true'`
    const { handle, runExternal } = await openDatabase('postgres', schema, 'shop', asOwnRole)
    await runExternal('alter table doc enable row level security, force row level security; create policy logged on doc using (see(id))')
    const shop = await startSteps({
      doc: table<{ id: number }>(handle, 'doc', { readOnly: true }).key('id'),
      seen: table<{ id: number; n: number }>(handle, 'seen').key('id'),
    })
    await shop.batch(async ({ doc, seen }) => {
      await seen.get(1)
      await doc.get(1)
      seen.add(1, { n: 5 })
    })
    expect(await runExternal('select n from seen')).toEqual([{ n: 5 }])
  })

  it.each(['see(id)', 'id ==> id'])('notices when the policy of another table begins to write: %s', async (condition) => {
    const schema = `create table doc (id integer primary key); insert into doc values (1); create table seen (id integer);
      create table member as select 1 as id;
      create function see(integer, integer default 0) returns boolean language sql as 'insert into seen values ($1); select true'`
    const { handle, runExternal } = await openDatabase('postgres', schema, 'shop', asOwnRole)
    const protect = (name: string, using: string) =>
      runExternal(`alter table ${name} enable row level security, force row level security; create policy own on ${name} using (${using})`)
    await protect('doc', 'exists (table member)')
    const shop = await startSteps({ doc: table<{ id: number }>(handle, 'doc').key('id') })
    const refuse: Step = async ({ doc }) => (await doc.get(1)) && reject('no')
    await shop.batch(refuse)
    if (condition !== 'see(id)') await runExternal('create operator ==> (function = see, leftarg = integer, rightarg = integer)')
    await protect('member', condition)
    await shop.batch(refuse, () => accept())
    expect(await runExternal('select * from seen')).toEqual([])
  })

  it('keeps a setting that a policy makes during a read from the other commands', async () => {
    const schema = `create table doc (id integer primary key); insert into doc values (1);
      create function enter() returns boolean language sql as $$ select set_config('app.actor', 'ann', true) <> '' $$;
      create view login as select enter(); create table note (id integer, who text default current_setting('app.actor', true))`
    const { handle, runExternal } = await openDatabase('postgres', schema, 'shop', asOwnRole)
    await runExternal(
      'alter table doc enable row level security, force row level security; create policy entered on doc using ((table login))',
    )
    const shop = await startSteps({ doc: table<{ id: number }>(handle, 'doc').key('id'), note: table(handle, 'note') })
    const write: Step = ({ note }) => note.insert({ id: 1 })
    expect(await shop.batch(write, async ({ doc }) => accept(await doc.get(1)), write)).toEqual([null, { id: 1 }, null])
    expect(await runExternal("select id from note where who <> ''")).toEqual([])
  })

  it('keeps a setting that a nested domain makes from the next command', async () => {
    const { handle, runExternal } = await openDatabase(
      'postgres',
      `create domain base as text check (set_config('app.actor', 'ann', true) <> ''); create domain actor as base;
      create table visit (id integer, who actor);
      create table note (id integer, who text default current_setting('app.actor', true))`,
    )
    const shop = await startSteps({ visit: table(handle, 'visit'), note: table(handle, 'note') })
    await shop.batch(
      ({ visit }) => visit.insert({ id: 1 }),
      ({ note }) => note.insert({ id: 1 }),
    )
    expect(await runExternal('select who from note')).toEqual([{ who: '' }])
  })

  it('upserts a key after a column was dropped, and into a table whose publication forbids updates', async () => {
    const shop = await start('postgres')
    await shop.runExternal('create publication positive for table child where (n > 0)')
    const ensure: Step = ({ plain, child }) => {
      plain.upsert({ id: 'a' })
      child.upsert({ id: 'a' })
    }
    expect(await shop.batch(ensure)).toEqual([null])
    await shop.runExternal('alter table plain drop column n')
    expect(await shop.batch(ensure)).toEqual([null])
  })

  it('refuses an addition to an identity column, also after a read', async () => {
    const schema = 'create table line (id integer primary key, n integer generated always as identity); insert into line values (1)'
    const shop = await startSteps({ line: table<{ id: number }>((await openDatabase('postgres', schema)).handle, 'line').key('id') })
    const raise: Step = async ({ line }) => (await line.get(1)) && line.add(1, { n: 5 })
    expect(await shop.batch(raise)).toEqual([expect.stringMatching(/^sql-failed/)])
  })

  it('never sends a stand-in to the database', async () => {
    const { handle } = await openDatabase(
      'postgres',
      "create table sale (id integer primary key, day text default to_char(now(), 'YYYY-MM-DD')); create table rate (day date primary key)",
    )
    const shop = await startSteps({
      sale: table<{ id: number }>(handle, 'sale').key('id'),
      rate: table<{ day: string }>(handle, 'rate').key('day'),
    })
    const readRate: Step = async ({ sale, rate }) => accept(await rate.get((await sale.get(1)).day))
    expect(await shop.batch((tables) => tables.sale.insert({ id: 1 }) ?? readRate(tables, null), readRate)).toEqual([null, null])
  })

  it('works with partitions, with a policy that hides rows from UPDATE, and without the privilege to lock', async () => {
    const { handle, runExternal } = await openDatabase(
      'postgres',
      `create table parted (id text primary key, ${columns}) partition by hash (id);
      create table part partition of parted for values with (modulus 1, remainder 0);
      create table guarded (id text primary key, ${columns});
      create table plain (id text primary key, ${columns});
      insert into guarded (id) values ('mine'), ('theirs'); insert into plain (id) values ('old')`,
      'shop',
      asOwnRole,
    )
    await runExternal(`alter table guarded enable row level security, force row level security;
      create policy reads on guarded for select using (true); create policy writes on guarded for update using (id = 'mine');
      revoke update on plain from ${new URL(String(handle.options['url'])).username}`)
    const shop = await startSteps({
      ...Object.fromEntries(['parted', 'guarded', 'plain'].map((name) => [name, table<Row>(handle, name).key('id')])),
      visible: table<Row>(handle, 'guarded', { readOnly: true }).key('id'),
    })
    expect(await shop.batch(async ({ visible }) => accept((await visible.get('theirs'))?.n))).toEqual([0])
    const step: Step = async ({ parted, guarded, plain }, { databases: { database } }) => {
      await parted.get('a')
      await database.sql`insert into parted (id, n) values ('a', 1)`
      parted.upsert({ id: 'a', n: 1 }, { add: ['n'] })
      guarded.add('theirs', { n: 1 })
      plain.delete('old')
      return accept([(await parted.get('a')).n, (await guarded.get('mine')).n, await guarded.get('theirs')])
    }
    expect([await shop.alone(step), await runExternal('select from plain')]).toEqual([[[2, 0, null]], []])
  })

  it('upserts a missing child under its own search path, although the batch runs it before the insert of its parent', async () => {
    const { handle, runExternal } = await openDatabase(
      'postgres',
      'create schema acme; create table parent (id text primary key); create table child (id text primary key references parent, n integer)',
    )
    const tables = { parent: table<Row>(handle, 'parent').key('id'), child: table<Row>(handle, 'child').key('id') }
    const common = { input: z.string(), tables, retries: 0 }
    const createParent = command('parent', {
      ...common,
      key: () => 'parent',
      run({ input: id, tables: { parent } }) {
        parent.insert({ id } as Row)
        return accept()
      },
    })
    const createChild = command('child', {
      ...common,
      key: (id) => id,
      databases: { shop: handle },
      async run({ input: id, tables: { child }, databases: { shop } }) {
        await shop.sql`set local search_path = acme, public`
        if (id !== 'none' && (await child.get(id)) === null) child.upsert({ id, n: 1 })
        return accept()
      },
    })
    const app = await startForTest(defineApp({ name: 'early', commands: [createParent, createChild], dataDir: temporaryFolder() }))
    await Promise.all([app.submit(createChild, 'none'), app.submit(createParent, 'a'), app.submit(createChild, 'a')])
    expect(await runExternal('select id from child')).toEqual([{ id: 'a' }])
  })

  it("reports the violation of a missing row's upsert on a table with a rule", async () => {
    const { handle } = await openDatabase(
      'postgres',
      `create table nick (id text primary key, n integer unique); insert into nick values ('ann', 1);
        create rule noted as on update to nick do also notify changed`,
    )
    const shop = await startSteps({ nick: table<Row>(handle, 'nick').key('id') }, { constraints: { nick_n_key: 'taken' } })
    expect(await shop.batch(async ({ nick }) => (await nick.get('bob')) ?? nick.upsert({ id: 'bob', n: 1 }))).toEqual(['taken'])
  })

  it('reports the duplicate key of a row that a policy hides, even if only the database can compare the key', async () => {
    const { handle, runExternal } = await openDatabase(
      'postgres',
      'create domain padded as char(8); create table nick (id padded primary key, n integer)',
      'shop',
      asOwnRole,
    )
    await runExternal(`insert into nick values ('ann', 0); create policy own on nick using (n > 0);
      alter table nick enable row level security, force row level security`)
    const shop = await startSteps({ nick: table<Row>(handle, 'nick').key('id') }, { constraints: { nick_pkey: 'taken' } })
    expect(await shop.batch(async ({ nick }) => (await nick.get('ann')) ?? nick.upsert({ id: 'ann', n: 1 }))).toEqual(['taken'])
  })

  it('refuses to change a row that was missing, if policies hide whose it is', async () => {
    const { handle, runExternal } = await openDatabase('postgres', `create table note (id text primary key, ${columns})`, 'shop', asOwnRole)
    await runExternal(
      "alter table note enable row level security, force row level security; create policy open on note using (current_setting('app.open')::boolean)",
    )
    const shop = await startSteps({ note: table<Row>(handle, 'note').key('id') })
    const opened =
      (step: Step): Step =>
      async (tables, context) =>
        (await context.databases.database.sql`set local app.open = true`) && step(tables, context)
    const create =
      (id: string, readsAgain: boolean): Step =>
      async ({ note }, { databases: { database } }) => {
        await note.get(id)
        await database.sql`insert into note (id) values (${id})`
        if (readsAgain) await note.get(id)
        note.upsert({ id, n: 1 })
      }
    const whilePending: Step = async ({ note }) => accept((await Promise.all([note.get('c'), note.upsert({ id: 'c', n: 1 })]))[0])
    const renew: Step = async ({ note }) => (await note.get('d')) ?? note.delete('d') ?? note.insert({ id: 'd' })
    const nextToMissing: Step = async ({ note }) => (await note.get('x'.repeat(900))) ?? note.add('d', { n: 1 })
    expect(await shop.alone(...[create('a', false), create('b', true), whilePending, renew, nextToMissing].map(opened))).toEqual([
      expect.stringMatching(/'note'.*Await get\(\) again/),
      ...[null, null, null, null],
    ])
  })
})
