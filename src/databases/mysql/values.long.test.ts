/** Tests checks, triggers and periods under the database methods on MySQL and MariaDB. */
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { onlyOn, serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accept, table } from '../../entries/index.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import type { Database, Row } from '../contract.ts'
import { rowOrderConformance } from '../../../test/support/databases/row-order-conformance.ts'
import { selectionConformance } from '../../../test/support/databases/selection-conformance.ts'
import { amounts, openShop, valueConformance } from '../../../test/support/databases/value-conformance.ts'

const missing = serverMissing('mariadb')
const open = (schema: string) => openShop('mariadb', schema)
const ignore = { onConflict: 'ignore' } as const
const counting = 'create trigger counting before update on account for each row set new.version = old.version + 1'

describe.skipIf(missing !== null)(`values on MariaDB${skipSuffix(missing)}`, () => {
  valueConformance('mariadb')
  rowOrderConformance('mariadb')
  selectionConformance('mariadb')

  it('reads a day that does not exist as text, and refuses a Date that the column cannot store', async () => {
    const { committed, refusal, runExternal } = await open('create table sale (id integer primary key, at datetime)')
    await runExternal("set sql_mode = 'ALLOW_INVALID_DATES'")
    await runExternal("insert into sale values (1, '2026-02-30 10:00:00')")
    expect(await committed((shop) => shop.selectIn('sale', 'id', [1]))).toEqual([{ id: 1, at: '2026-02-30 10:00:00' }])
    for (const at of [new Date('-000001-01-01T00:00Z'), new Date('+010000-01-01T00:00Z'), new Date('+010101-01-01T00:00Z')])
      expect(await refusal((shop) => shop.insertMany('sale', [{ id: 2, at }]))).toMatch(/datetime|'at'/)
  })

  it('keeps the order of a repeated key and another spelling of that key', async () => {
    const { committed, rowsOf } =
      await open(`create table account (id varchar(9) collate utf8mb4_unicode_ci primary key, cents int unsigned,
      seat int unique, note int, version int); ${counting}; insert into account (id, cents, seat) values ('a', 5, 1)`)
    const rows = amounts(['Ç', 1], ['Ç', 0], ['c', -1], ['a', 0]).map((row, note) => ({ ...row, note }))
    expect(await committed((shop) => shop.upsertMany('account', 'id', rows, { add: ['cents'] }))).toBe(4)
    const seats = ['D', 'D', 'd'].map((id, at) => ({ id, seat: at + 1 }))
    expect(await committed((shop) => shop.insertMany('account', seats, ignore))).toBe(1)
    expect(await rowsOf('select id, seat, note from account order by id')).toEqual([
      ['a', 1, 3],
      ['Ç', null, 2],
      ['D', 2, null],
    ])
  })

  it('does not predict a duplicate from a key that a trigger changes', async () => {
    const { committed, rowsOf } = await open(`create table account (id varchar(9) primary key, seat int unique, version int); ${counting};
      insert into account (id) values (''); create trigger naming before insert on account for each row
      set new.id = if(new.id = '', concat('s', new.seat), new.id)`)
    const rows = [
      { id: '', seat: 1 },
      { id: '', seat: 2 },
      { id: 'x', seat: 2 },
    ]
    expect(await committed((shop) => shop.insertMany('account', rows, ignore))).toBe(2)
    expect((await rowsOf('select id from account order by id')).flat()).toEqual(['', 's1', 's2'])
  })

  it('does not mistake an id that is left to AUTO_INCREMENT for the stored id 0', async () => {
    const { committed } = await open(`create table account (id int auto_increment primary key, version int); ${counting};
      insert into account (id) values (1); update account set id = 0`)
    expect(await committed((shop) => shop.insertMany('account', [{ id: 0 }, { id: 0 }], ignore))).toBe(2)
  })

  it('needs few statements for duplicates that appear after the lookup, also if a trigger validates the key', async () => {
    const { committed } = await open(`create table account (id varchar(9) collate utf8mb4_unicode_ci primary key, version int); ${counting};
      create trigger checking before insert on account for each row if new.id = '' then signal sqlstate '45000'; end if`)
    await committed(async (shop) => {
      const rows = ['k', 'K'].flatMap((letter) => Array.from({ length: 100 }, (_, at) => ({ id: `${letter}${at}` })))
      const inserts = async () => Number((await shop.sql`show session status like 'Com_insert'`)[0]?.['Value'])
      const before = await inserts()
      expect(await shop.insertMany('account', rows, ignore)).toBe(100)
      expect((await inserts()) - before).toBe(2)
    })
  })

  it('fires triggers in the order of the rows, in an upsert that has negative amounts', async () => {
    const { committed, rowsOf } = await open(`create table account (id varchar(9) primary key, cents int unsigned);
      create table audit (n int auto_increment primary key, id varchar(9)); insert into account values ('a', 5), ('z', 5);
      create trigger auditing after update on account for each row insert into audit (id) values (new.id)`)
    await committed((shop) => shop.upsertMany('account', 'id', amounts(['c', 1], ['c', 1], ['z', -1], ['a', -1]), { add: ['cents'] }))
    expect((await rowsOf('select id from audit order by n')).flat()).toEqual(['c', 'z', 'a'])
  })

  it('updates a hot row once for amounts of one sign, and at most three times for mixed signs', async () => {
    const { committed, rowsOf } = await open(
      "create table account (id varchar(9) primary key, cents int unsigned check (cents <= 9000)); insert into account values ('a', 5000)",
    )
    await committed(async (shop) => {
      const total = async () => (await shop.sql`show session status like 'Com_update%'`).reduce((sum, { Value }) => sum + Number(Value), 0)
      const updatesOf = async (run: () => Promise<number>): Promise<number> => {
        const before = await total()
        expect(await run()).toBe(600)
        return (await total()) - before
      }
      const hot = (cents: (at: number) => number) => Array.from({ length: 600 }, (_, at) => ({ id: 'a', cents: cents(at) }))
      const [falling, mixed] = [hot(() => -1), hot((at) => [-3, 5, -2][at % 3] as number)]
      expect(await updatesOf(() => shop.addMany('account', 'id', falling))).toBe(1)
      expect(await updatesOf(() => shop.upsertMany('account', 'id', falling, { add: ['cents'] }))).toBe(1)
      expect(await updatesOf(() => shop.addMany('account', 'id', mixed))).toBe(3)
    })
    expect(await rowsOf('select cents from account')).toEqual([[3800]])
  })

  it.each(['datetime(3)', 'timestamp(3)', 'datetime(4)', 'varchar(30)'])('finds a date with microseconds in a %s column', async (type) => {
    const { committed, rowsOf } = await open(`create table sale (made ${type} primary key, n int)`)
    await committed(async (shop) => {
      const [{ made = null } = {}] = await shop.sql`select cast('2026-01-01 10:00:00.123456' as datetime(6)) as made`
      await shop.insertMany('sale', [{ made, n: 1 }])
      expect(await shop.addMany('sale', 'made', [{ made, n: 1 }])).toBe(1)
      expect(await shop.selectIn('sale', 'made', [made], { columns: ['n'] })).toEqual([{ n: 2 }])
      const [{ text } = {}] = await shop.sql`select concat(made) as text from sale`
      expect(text).toMatch(type === 'datetime(4)' ? /\.1234$/ : /\.123Z?$/)
      expect(await shop.deleteIn('sale', 'made', [made])).toBe(1)
    })
    expect(await rowsOf('select n from sale')).toEqual([])
  })

  it('runs the BEFORE INSERT trigger for the other rows of an upsert that has a negative amount', async () => {
    const { committed, rowsOf } = await open(`create table account (id varchar(9) primary key, cents int unsigned, note varchar(9));
      insert into account values ('a', 5, ''), ('b', 5, ''), ('c', 5, '');
      create trigger shout before insert on account for each row set new.note = upper(new.note)`)
    const rows = amounts(['a', 1], ['b', -1], ['c', 1]).map((row) => ({ ...row, note: 'low' }))
    expect(await committed((shop) => shop.upsertMany('account', 'id', rows, { add: ['cents'] }))).toBe(3)
    expect((await rowsOf('select cents, note from account order by id')).flat()).toEqual([6, 'LOW', 4, 'low', 6, 'LOW'])
  })

  it('keeps the order of an upsert that has a negative amount and changes another unique key', async () => {
    const { committed, refusal, rowsOf } =
      await open(`create table account (id varchar(9) primary key, cents int unsigned, seat int unique);
      insert into account values ('a', 5, 1)`)
    const [takes, leaves] = [
      { id: 'b', cents: 1, seat: 1 },
      { id: 'a', cents: -1, seat: 2 },
    ]
    const upsert = (rows: Row[]) => (shop: Database) => shop.upsertMany('account', 'id', rows, { add: ['cents'] })
    expect(await refusal(upsert([{ id: 'a', cents: -1, seat: 1 }, takes, leaves]))).toContain('Duplicate')
    await committed(upsert([leaves, takes]))
    expect((await rowsOf('select cents, seat from account order by id')).flat()).toEqual([4, 2, 1, 1])
  })

  it('rounds after each amount that has more decimal places than its column', async () => {
    const { committed, rowsOf } = await open(`create table account (id varchar(9) primary key, cents decimal(6, 2));
      insert into account values ('a', 1), ('b', 1)`)
    await committed((shop) => shop.addMany('account', 'id', amounts(['a', 0.004], ['a', 0.004], ['b', 0.005], ['b', 0.005])))
    expect(await rowsOf('select concat(cents) from account order by id')).toEqual([['1.00'], ['1.02']])
  })

  it('notices an update trigger that is created after the table was first used', async () => {
    const { committed, runExternal, rowsOf } = await open(
      'create table account (id varchar(9) primary key, cents int, version int default 0)',
    )
    const insert = () => committed((shop) => shop.insertMany('account', amounts(['a', 1]), ignore))
    expect(await insert()).toBe(1)
    await runExternal(counting)
    expect([await codeOf(insert()), await insert()]).toEqual(['sql-conflict', 0])
    expect(await rowsOf('select version from account')).toEqual([[0]])
  })

  it('locks an ignored duplicate exclusively, and does not ignore a duplicate that a trigger causes', async () => {
    const { committed, refusal, runExternal } = await open(`create table account (id varchar(9) primary key, cents int, version int);
      create table once (cents int primary key); ${counting};
      create trigger once after insert on account for each row insert into once values (new.cents); insert into account values ('a', 1, 0)`)
    await committed(async (shop) => {
      expect(await shop.insertMany('account', amounts(['a', 2]), ignore)).toBe(0)
      await runExternal('set innodb_lock_wait_timeout = 1')
      await expect(runExternal('insert ignore into account values ("a", 3, 0)')).rejects.toThrow(/lock wait/i)
    })
    expect(await refusal((shop) => shop.insertMany('account', amounts(['b', 1]), ignore))).toContain('Duplicate')
  })

  it('returns the ids of the new rows among duplicates that only the server recognises', async () => {
    const { committed } = await open(`create table account (n int auto_increment primary key, id varchar(9), version int, unique (id(1)));
      ${counting}`)
    const rows = ['a1', 'b1', 'a2', 'c1', 'b2'].map((id) => ({ id }))
    const returned = await committed((shop) => shop.insertMany('account', rows, { ...ignore, returning: ['id'] }))
    expect(returned).toEqual([rows[0], rows[1], null, rows[3], null])
  })

  describe.skipIf(onlyOn('MariaDB'))(`a table with a period${onlyOn('MariaDB')}`, () => {
    const versioned = `create table price (id int primary key, cents int, since timestamp(6) generated always as row start,
      till timestamp(6) generated always as row end, period for system_time (since, till)) with system versioning;
      insert into price (id, cents) values (1, 10)`
    const dated = `create table price (id int, cents int, since date, till date, period for valid (since, till),
      primary key (id, valid without overlaps)); insert into price values (1, 10, '2026-01-01', '2026-02-01')`

    describe.each([
      ['system time', versioned, ['id']],
      ['application time', dated, ['id', 'since']],
    ])('of %s', (_, schema, key) => {
      it('accepts a row that was read in every database method', async () => {
        const { committed, rowsOf } = await open(schema)
        await committed(async (shop) => {
          const [row] = await shop.selectIn('price', 'id', [1])
          const rows = (...ids: number[]) => ids.map((id) => ({ ...row, id, cents: 5 }))
          expect(await shop.updateMany('price', key, rows(1, 2))).toBe(1)
          expect(await shop.insertMany('price', rows(1, 2, 2), ignore)).toBe(1)
          expect(await shop.insertMany('price', rows(2, 3), { ...ignore, returning: ['id'] })).toEqual([null, { id: 3 }])
          const returned = await shop.upsertMany('price', key, rows(1, 4, 4), { add: ['cents'], returning: ['cents'] })
          expect(returned.map(({ cents }) => cents)).toEqual([10, 10, 10])
          expect(await shop.deleteIn('price', 'id', [2, 9])).toBe(1)
        })
        expect((await rowsOf('select id, cents from price order by id')).flat()).toEqual([1, 10, 3, 5, 4, 10])
      })

      it('works in commands with tables', async () => {
        const { handle } = await openDatabase('mariadb', schema)
        const shop = await startSteps({ price: table(handle, 'price').key(...(key as [string])) })
        const raise: Step = async ({ price }) => {
          const [row] = await price.find({ id: 1 })
          price.upsert({ ...row, cents: row.cents + 1 })
          return accept(row.cents)
        }
        expect([...(await shop.batch(raise, raise)), ...(await shop.alone(raise, raise))]).toEqual([10, 11, 12, 13])
      })
    })

    it('treats an overlap as a duplicate', async () => {
      const { committed, refusal } = await open(dated)
      const rows = ['2026-01-15', '2026-02-01'].map((since) => ({ id: 1, cents: 1, since, till: '2026-03-01' }))
      expect(await refusal((shop) => shop.upsertMany('price', ['id', 'since'], rows))).toContain('Duplicate')
      expect(await committed((shop) => shop.insertMany('price', rows, ignore))).toBe(1)
    })
  })
})
