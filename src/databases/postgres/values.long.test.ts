import { describe, expect, it } from 'vitest'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accept, table } from '../../entries/index.ts'
import type { Database, Row } from '../contract.ts'
import { rowOrderConformance } from '../../../test/support/databases/row-order-conformance.ts'
import { selectionConformance } from '../../../test/support/databases/selection-conformance.ts'
import { amounts, openShop, valueConformance } from '../../../test/support/databases/value-conformance.ts'

const missing = serverMissing('postgres')
const open = (schema: string) => openShop('postgres', schema)
const book = (rows: Row[]) => (shop: Database) => shop.upsertMany('account', 'id', rows, { add: ['cents'] })
const add = (rows: Row[]) => (shop: Database) => shop.addMany('account', 'id', rows)

/** Returns how many row versions the calls wrote to the table `account`. */
const versionsWritten = (run: (shop: Database) => Promise<unknown>) => async (shop: Database) => {
  const count = async () => Number((await shop.sql`select pg_stat_get_xact_tuples_updated('account'::regclass) as n`)[0]?.['n'])
  const before = await count()
  await run(shop)
  return (await count()) - before
}

describe.skipIf(missing !== null)(`values on PostgreSQL${missing === null ? '' : ` (skipped: ${missing})`}`, () => {
  valueConformance('postgres')
  rowOrderConformance('postgres')
  selectionConformance('postgres')

  it('applies the constraints of a domain to stored values, and not to amounts or search values', async () => {
    const { committed, refusal, rowsOf } = await open(`create domain code as varchar(3) not null check (value ~ '^[a-z]');
      create domain whole as int constraint covered check (value >= 0); create domain cents as whole not null;
      create table account (id code primary key, cents cents); insert into account values ('ann', 100), ('bob', 0)`)
    await committed(async (shop) => {
      for (const ids of [['anna'], ['A'], [null], ['anna', 'A', null]]) {
        const keys = ids.map((id) => [id, -1])
        expect([await shop.selectIn('account', 'id', ids), await shop.selectIn('account', ['id', 'cents'], keys)]).toEqual([[], []])
        expect(await shop.deleteIn('account', 'id', ids)).toBe(0)
      }
      expect(await add(amounts(['ann', -1]))(shop)).toBe(1)
      expect(await add(amounts(['ann', -2], ['anna', -50], ['ann', -3]))(shop)).toBe(2)
      expect(await book(amounts(['ann', -4], ['cy', 1]))(shop)).toBe(2)
    })
    expect(await refusal(add(amounts(['bob', -50], ['bob', 80])))).toContain('covered')
    expect(await refusal(book(amounts(['di', -1])))).toContain('covered')
    expect(await refusal(book(amounts(['anna', 1])))).toContain('too long')
    expect(await refusal((shop) => shop.insertMany('account', [{ id: 'di', cents: null }]))).toContain('null')
    expect(await rowsOf('select * from account order by id')).toEqual(Object.entries({ ann: 90, bob: 0, cy: 1 }))
  })

  it('refuses to lock a view whose rows the server would leave unlocked', async () => {
    const { committed, refusal } = await open(`create table account (id int primary key); insert into account values (1);
      create function accounts() returns setof account language sql stable as 'table account';
      create view plain as select * from (table account) as a, unnest('{1}'::int[]); create view called as select * from accounts();
      create view shared as with a as (table account) table a; create view doubled as table account union all table account;
      create view unpacked as select id from unnest(array(table account)) as id; create view nested as table doubled`)
    expect(await committed((shop) => shop.selectIn('plain', 'id', [1]))).toHaveLength(1)
    expect(await committed((shop) => shop.selectIn('nested', 'id', [1], { lock: false }))).toHaveLength(2)
    for (const view of ['called', 'unpacked', 'shared', 'doubled', 'nested'])
      expect(await refusal((shop) => shop.selectIn(view, 'id', [1]))).toContain('Pass lock: false')
  })

  it('notices that such a view has replaced a table', async () => {
    const { committed, refusal, rowsOf } = await open('create table account (id int primary key); create table stored (id int)')
    await committed((shop) => shop.selectIn('account', 'id', [1]))
    await rowsOf('drop table account')
    await rowsOf('create view account as table stored union all table stored')
    await refusal((shop) => shop.selectIn('account', 'id', [1]))
    expect(await refusal((shop) => shop.selectIn('account', 'id', [1]))).toContain('Pass lock: false')
  })

  it('treats keys as equal if their domain rounds them to the same value', async () => {
    const { committed, rowsOf } = await open('create domain price as numeric(9, 1); create table account (id price primary key, cents int)')
    await committed(book(amounts(['1.01', 1], ['1.02', 2])))
    expect(await rowsOf('select * from account')).toEqual([['1.0', 3]])
  })

  it.each([
    ['text', 'cents int check (cents >= 0)', -1],
    ['uuid', 'cents numeric(9, 2) check (cents >= 0)', -1],
    ['text', "cents int, cap int default 900, mail text check (mail ~ '.*@.*'), check (cents >= 0 and cents <= cap)", 1],
  ])('writes a hot row once if its amounts have one sign: %s, %s', async (type, columns, cents) => {
    const [hot, other] = ['0', '1'].map((digit) => `00000000-0000-4000-8000-00000000000${digit}`) as [string, string]
    const { committed } = await open(`create table account (id ${type} primary key, ${columns});
      insert into account (id, cents) values ('${hot}', 500), ('${other}', 500)`)
    const rows = Array.from({ length: 50 }, () => amounts([hot, cents], [other, -cents])).flat()
    expect(await committed(versionsWritten(add(rows)))).toBe(2)
    expect(await committed(versionsWritten(book(rows.filter(({ id }) => id === hot))))).toBe(1)
  })

  it('writes a row once if no check reads the column, or if each value is certain to pass', async () => {
    const { committed } = await open(`create table account (id text primary key, cents int, n int not null check (n >= 0), note varchar(3));
      insert into account values ('ann', 0, 0)`)
    expect(await committed(versionsWritten(add(amounts(['ann', -5], ['ann', 8], ['ann', -1]))))).toBe(1)
    const rows = [3, 2, 1].map((n) => ({ id: 'ann', n, note: String(n) }))
    expect(await committed(versionsWritten((shop) => shop.updateMany('account', 'id', rows)))).toBe(1)
  })

  it.each([
    [
      'a check of a partition',
      `partition by list (id); create table rest partition of account (constraint covered check (cents >= 0)) default`,
    ],
    [
      'a check of a generated column',
      '; alter table account add twice int generated always as (cents * 2) stored constraint covered check (twice >= 0)',
    ],
    [
      'a trigger',
      `; create function covered() returns trigger language plpgsql as $$ begin raise 'not covered'; end $$;
      create trigger covered after update on account for each row when (new.cents < 0) execute function covered()`,
    ],
  ])('shows each sum to %s', async (_, rest) => {
    const { refusal } = await open(`create table account (id text primary key, cents int) ${rest}; insert into account values ('bob', 0)`)
    const rows = amounts(['bob', -50], ['bob', 80])
    expect([await refusal(add(rows)), await refusal(book(rows))]).toEqual(Array(2).fill(expect.stringContaining('covered')))
  })

  it('upserts into a table without changing the tables that inherit from it', async () => {
    const { committed, rowsOf } = await open(`create table account (id text primary key, cents int check (cents between 0 and 99));
      create table closed () inherits (account); insert into account values ('ann', 1); insert into closed values ('ann', 10), ('bob', 10)`)
    expect(await committed(book(amounts(['ann', -1], ['bob', 5])))).toBe(2)
    expect(await committed(book(amounts(['ann', 2])))).toBe(1)
    expect(await rowsOf('select * from only account order by id')).toEqual(Object.entries({ ann: 2, bob: 5 }))
    expect(await rowsOf('select * from closed order by id')).toEqual(Object.entries({ ann: 10, bob: 10 }))
  })

  it('subtracts from a checked column of a partitioned table', async () => {
    const { committed, rowsOf } = await open(`create table account (id text primary key, cents int check (cents >= 0))
      partition by list (id); create table rest partition of account default; insert into account values ('ann', 9)`)
    await committed(book(amounts(['ann', -1], ['bob', 5])))
    expect(await rowsOf('select * from account order by id')).toEqual(Object.entries({ ann: 8, bob: 5 }))
  })

  it.each([
    ['numeric(10, 2)', ['0.004', '0.004'], '100.00'],
    ['price', [0.004, 0.004], '100.00'],
    ['price', ['4e-3', '0.01', '4e-3'], '100.01'],
    ['numeric(10)', [0.5, 0.5], '102'],
    ['numeric', ['0.004', '0.004'], '100.008'],
  ])('rounds each sum to the scale of %s: %j', async (type, each, expected) => {
    const { committed, rowsOf } = await open(`create domain price as numeric(10, 2);
      create table account (id text primary key, cents ${type}); insert into account values ('ann', 100), ('bob', 100)`)
    await committed(add(each.map((cents) => ({ id: 'ann', cents }))))
    await committed(book(each.map((cents) => ({ id: 'bob', cents }))))
    expect(await rowsOf('select cents from account')).toEqual([[expected], [expected]])
  })

  it('merges the amounts that fit the scale, and notices when the scale changes', async () => {
    const { committed, runExternal, rowsOf } = await open(
      "create table account (id text primary key, cents numeric(10, 3)); insert into account values ('ann', 0)",
    )
    const run = add(['0.00400', 0.004, '-4e-3', 2].map((cents) => ({ id: 'ann', cents })))
    expect(await committed(versionsWritten(run))).toBe(1)
    await committed(run)
    await runExternal('alter table account alter cents type numeric(10, 2)')
    await expect(committed(run)).rejects.toMatchObject({ code: 'sql-conflict', retryable: true })
    expect(await rowsOf('select cents from account')).toEqual([['4.01']])
  })

  it('refuses a sum that overflows a smallint, even if a later amount takes it back', async () => {
    const { committed, refusal } = await open(
      "create table account (id text primary key, cents smallint); insert into account values ('ann', 30000)",
    )
    const rows = amounts(['ann', 10_000], ['ann', -10_000])
    expect([await refusal(add(rows)), await refusal(book(rows))]).toEqual(Array(2).fill(expect.stringContaining('out of range')))
    expect(await committed(versionsWritten(add(amounts(['ann', 1], ['ann', 2]))))).toBe(1)
  })

  it.each(['', 'check (cents between 0 and 99)'])(
    'hands over a unique value only in the order of the rows: cents int %s',
    async (check) => {
      const { committed, refusal, rowsOf } = await open(`create table account (id text primary key, cents int ${check},
      mail text constraint single unique); insert into account values ('bob', 0, 'old')`)
      const [takes, givesUp] = [
        { id: 'ann', cents: 1, mail: 'old' },
        { id: 'bob', cents: 1, mail: 'new' },
      ]
      const sorted = (rows: Row[]) => async (shop: Database) => {
        await shop.sql`select set_config('enable_hashagg', 'off', true)`
        return book(rows)(shop)
      }
      expect(await refusal(book([takes, givesUp]))).toContain('single')
      expect(await refusal(sorted([{ ...takes, id: 'cy' }, givesUp, givesUp]))).toContain('single')
      expect(await committed(sorted([givesUp, takes, takes]))).toBe(3)
      expect(await rowsOf('select mail, cents from account order by id')).toEqual(Object.entries({ old: 2, new: 1 }))
    },
  )

  it('subtracts from a row with a null in its key if nulls are not distinct (not applicable: before PostgreSQL 15)', async ({ skip }) => {
    const { committed, refusal, runExternal, rowsOf } = await open(`create table account (id text, region text,
      cents int constraint covered check (cents >= 0), unique (id, region)); insert into account values ('ann', null, 100), ('ann', 'eu', 50)`)
    const [server] = await runExternal("select current_setting('server_version_num')::int as version")
    skip(Number(server?.['version']) < 150_000)
    const subtract = (...regions: (string | null)[]) => {
      const rows = regions.map((region) => ({ id: 'ann', region, cents: -1 }))
      return (shop: Database) => shop.upsertMany('account', ['id', 'region'], rows, { add: ['cents'] })
    }
    expect(await refusal(subtract(null))).toContain('covered')
    await runExternal('create unique index on account (id, region) nulls not distinct')
    expect([await committed(subtract(null)), await committed(subtract(null, 'eu', null))]).toEqual([1, 3])
    expect(await rowsOf('select cents from account order by region')).toEqual([[49], [97]])
  })

  it('refuses a value that is too long, even if a later row replaces it', async () => {
    const { refusal } = await open("create table account (id text primary key, note varchar(3)); insert into account values ('ann')")
    const rows = ['long', 'ok'].map((note) => ({ id: 'ann', note }))
    expect(await refusal((shop) => shop.updateMany('account', 'id', rows))).toContain('too long')
  })

  it('notices when a check, a generated column or a precision changes while the participant is open', async () => {
    const { committed, refusal, runExternal, rowsOf } = await open(`create table account (id text primary key, cents int, at timestamptz(3),
      twice int generated always as (cents * 2) stored); insert into account values ('bob', 0)`)
    const afterChange = async (change: string, run: (shop: Database) => Promise<unknown>) => {
      await committed(run)
      await runExternal(`alter table account ${change}`)
      await expect(committed(run)).rejects.toMatchObject({ code: 'sql-conflict', retryable: true })
      return refusal(run)
    }
    expect(await afterChange('add constraint covered check (cents >= 0)', add(amounts(['bob', -50], ['bob', 50])))).toContain('covered')
    await afterChange('alter twice drop expression', (shop) => shop.updateMany('account', 'id', [{ id: 'bob', cents: 1, twice: 7 }]))
    await afterChange('alter at type timestamptz', async (shop) =>
      shop.updateMany('account', 'id', await shop.sql`select 'bob' as id, '2026-03-01 10:00:00.123789Z'::timestamptz as at`),
    )
    expect(await rowsOf("select twice, to_char(at, 'US') from account")).toEqual([[7, '123789']])
  })

  it('merges rows in equal tables of several schemas within one transaction', async () => {
    const create = (schema: string) =>
      `create schema ${schema}; create table ${schema}.account (id text primary key, cents int check (cents >= 0))`
    const { committed } = await open(`${create('one')}; ${create('another')}`)
    await committed(async (shop) => {
      for (const schema of ['one', 'another']) {
        await shop.sql`select set_config('search_path', ${schema}, true)`
        expect(await book(amounts(['ann', 1], ['ann', 2]))(shop)).toBe(2)
      }
    })
  })

  it('keeps the columns of the current primary key in an upsert, after that key has moved', async () => {
    const { committed, refusal, runExternal, rowsOf } = await openShop(
      'postgres',
      'create table account (id integer primary key, mail text unique, code integer not null); insert into account values (1, 1, 1)',
    )
    const upsert = (n: number) => (shop: Database) => shop.upsertMany('account', 'mail', [{ id: n, mail: '1', code: n }])
    await committed(upsert(2))
    await runExternal('alter table account drop constraint account_pkey, add primary key (code)')
    expect(await refusal(upsert(3))).toContain('definition has changed')
    await committed(upsert(3))
    expect(await rowsOf('select id, code from account')).toEqual([[3, 2]])
  })

  it.each(['unique (cents)', 'check (cents <> 2)'])('notices that a partition has got the constraint %s', async (constraint) => {
    const { committed, refusal, runExternal } = await openShop(
      'postgres',
      `create table account (id text primary key, cents integer) partition by list (id);
      create table part partition of account default; insert into account values ('ann', 0), ('bob', 2)`,
    )
    const update = (shop: Database) => shop.updateMany('account', 'id', amounts(['ann', 2], ['ann', 1]))
    await committed(update)
    await runExternal(`alter table part add constraint added ${constraint} ${constraint.startsWith('check') ? 'not valid' : ''}`)
    expect([await refusal(update), await refusal(update)]).toEqual([
      expect.stringContaining('has changed'),
      expect.stringContaining('added'),
    ])
  })

  it.each(['timestamp', 'timestamptz'])('reads each %s as a Date that finds its row again, or refuses it by name', async (type) => {
    const times = {
      '-infinity': '-271821-04-20T00:00:00.000Z',
      '0044-03-15 12:00:00.123456 BC': '-000043-03-15T12:00:00.123Z',
      '0001-02-29 BC': '0000-02-29T00:00:00.000Z',
      '0044-03-15': '0044-03-15T00:00:00.000Z',
      '10000-01-01': '+010000-01-01T00:00:00.000Z',
      '275760-09-13': '+275760-09-13T00:00:00.000Z',
      'infinity': '+275760-09-13T00:00:00.000Z',
    }
    const literals = Object.keys(times).map((time) => `('${time}')`)
    const { committed, refusal } = await openShop(
      'postgres',
      `create table sale (at ${type} primary key); insert into sale values ${literals}`,
    )
    await committed(async (shop) => {
      const dates = (await shop.sql`select at from sale order by at`).map(({ at }) => at as Date)
      expect(dates.map((date) => date.toISOString())).toEqual(Object.values(times))
      for (const date of dates) expect(await shop.deleteIn('sale', 'at', [date])).toBe(1)
      await shop.sql`insert into sale values ('290000-01-01')`
    })
    const refused = expect.stringMatching(/^PostgreSQL returned the timestamp '290000-01-01/)
    expect(await refusal((shop) => shop.sql`select at from sale`)).toEqual(refused)
    expect(await refusal((shop) => shop.selectIn('sale', 'at', ['290000-01-01']))).toEqual(refused)
  })

  it('finds a date again in a column that cannot store its microseconds', async () => {
    const { committed } = await open('create table visit (at timestamp(3), label text)')
    await committed(async (shop) => {
      const [{ at }] = (await shop.sql`select '2026-03-01 10:00:00.123789Z'::timestamptz as at`) as [{ at: Date }]
      await shop.insertMany('visit', [{ at, label: at }])
      expect(await shop.selectIn('visit', 'at', [at])).toEqual([{ at, label: '2026-03-01T10:00:00.123Z' }])
    })
  })

  it.each([
    ['inserts', "insert into account values ('new', 100)", amounts(['new', 5], ['ann', -30]), { ann: 70, new: 105 }],
    ['changes', 'update account set cents = 40', amounts(['ann', -30]), { ann: 10 }],
    ['deletes', 'delete from account', amounts(['ann', 5], ['old', 1]), { ann: 5, old: 1 }],
  ])('adds correctly while another program %s the row', async (_, statement, rows, expected) => {
    const { committed, runExternal, rowsOf, participant } = await open(`create table account (id text primary key,
      cents int check (cents between 0 and 999)); insert into account values ('ann', 100)`)
    await runExternal(`begin; ${statement}`)
    const booking = committed(book(rows))
    const waiting = () =>
      participant.reader.sql`select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'`
    await expect.poll(waiting, { timeout: 10_000 }).toHaveLength(1)
    await runExternal('commit')
    expect(await booking).toBe(rows.length)
    expect(await rowsOf('select * from account order by id')).toEqual(Object.entries(expected))
  })

  it("includes the server's hint in an error message", async () => {
    const { refusal } = await open('create table line (id int generated always as identity)')
    expect(await refusal((shop) => shop.sql`insert into line values (1)`)).toContain('Hint: Use OVERRIDING SYSTEM VALUE')
  })

  it('keeps an identity that is always generated when a command with tables updates it', async () => {
    const schema = "create table line (code text primary key, id int generated always as identity, n int); insert into line values ('a')"
    const { handle } = await openDatabase('postgres', schema)
    const shop = await startSteps({ line: table(handle, 'line').key('code') })
    const renumber: Step = async ({ line }) => {
      line.update('a', { id: 9, n: 1 })
      return accept(await line.get('a'))
    }
    expect([...(await shop.batch(renumber)), ...(await shop.alone(renumber))]).toEqual(Array(2).fill({ code: 'a', id: 1, n: 1 }))
  })

  describe('a table with periods', () => {
    const days = (first: number, end: number): string => `[2026-03-0${first},2026-03-0${end})`

    it('is written in the order of the rows, and refuses an overlap by name', async () => {
      const { committed, refusal, rowsOf } = await open(
        'create table stay (id int primary key, days daterange, constraint free exclude using gist (days with &&))',
      )
      const stays = (...rows: [number, string][]): Row[] => rows.map(([id, period]) => ({ id, days: period }))
      await committed(async (shop) => {
        const rows = stays([1, days(1, 2)], [2, days(2, 3)], [3, days(3, 4)], [4, days(1, 9)])
        expect(await shop.insertMany('stay', rows, { onConflict: 'ignore' })).toBe(3)
        await shop.sql`select set_config('enable_nestloop', 'off', true), set_config('enable_hashjoin', 'off', true)`
        expect(await shop.updateMany('stay', 'id', stays([3, days(4, 5)], [2, days(3, 4)], [1, days(2, 3)]))).toBe(3)
        expect(await shop.selectIn('stay', 'days', ['[2026-03-02,2026-03-02]', 'empty'])).toEqual(stays([1, days(2, 3)]))
      })
      expect(await refusal((shop) => shop.upsertMany('stay', 'id', stays([1, days(2, 4)], [1, days(2, 3)])))).toContain('"free"')
      expect(await rowsOf('select days from stay order by id')).toEqual([[days(2, 3)], [days(3, 4)], [days(4, 5)]])
    })

    it('can have a key WITHOUT OVERLAPS, by which only an upsert is refused (not applicable: before PostgreSQL 18)', async ({ skip }) => {
      const { handle, runExternal } = await openDatabase('postgres', 'create extension btree_gist')
      const [server] = await runExternal("select current_setting('server_version_num')::int as version")
      skip(Number(server?.['version']) < 180_000)
      await runExternal('create table rate (id int, days daterange, cents int, constraint single primary key (id, days without overlaps))')
      const shop = await startSteps({ rate: table(handle, 'rate').key('id', 'days') }, { constraints: { single: 'overlap' } })
      const key = { id: 1, days: days(1, 5) }
      const outcomes = await shop.batch(
        ({ rate }) => rate.insert({ ...key, cents: 1 }),
        ({ rate }) => rate.insert({ id: 1, days: days(4, 6), cents: 2 }),
        ({ rate }) => rate.add(key, { cents: 10 }),
        ({ rate }) => rate.upsert({ ...key, cents: 3 }),
        async ({ rate }) => accept(await rate.get(key)),
        ({ rate }) => rate.delete(key),
      )
      expect(outcomes).toEqual([null, 'overlap', null, expect.stringContaining('WITHOUT OVERLAPS'), { ...key, cents: 11 }, null])
      expect(await runExternal('select from rate')).toEqual([])
    })
  })
})
