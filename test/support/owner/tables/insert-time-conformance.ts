/** The shared test suite for the guarantee that the default times of new rows rise in the order of the commands. */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { type Engine, openDatabase, type Step, startSteps } from '../../tables.ts'
import { table } from '../../../../src/entries/index.ts'

/** The column definitions to test. The first column has milliseconds. */
const spellings: Record<Engine, readonly string[]> = {
  postgres: [
    'timestamp(3) not null default current_timestamp',
    'timestamptz default now()',
    'timestamptz default current_timestamp(3)',
    'timestamptz default transaction_timestamp()',
    'timestamptz default statement_timestamp()',
    'timestamptz default clock_timestamp()',
    'timestamp default localtimestamp',
    "timestamp default (now() at time zone 'utc')",
    "timestamptz default now() + interval '1 day'",
    'bigint default (extract(epoch from now()) - 1000000000) * 1000 + 30 * 60 * 1000',
    "timestamptz default date_trunc('milliseconds', now())",
    'numeric default extract(epoch from now())',
  ],
  mariadb: [
    'datetime(3) not null default current_timestamp(3)',
    "timestamp(6) default current_timestamp(6) comment 'now(6)'",
    'datetime(6) default now(6)',
    'datetime(6) default (utc_timestamp(6))',
    'datetime(6) default (now(6) + interval 1 day)',
    'bigint default (round(unix_timestamp(now(6) + interval 7 day) * 1000))',
  ],
  sqlite: [
    "text not null default (strftime('%Y-%m-%d %H:%M:%f', 'now'))",
    "text default (strftime('%Y-%m-%dT%H:%M:%fZ'))",
    "text default (datetime('now', 'subsec'))",
    "text default (datetime('subsec'))",
    "real default (unixepoch('subsec'))",
    "integer default (cast(unixepoch('now', 'subsec') * 1000 as integer))",
    "real default (julianday('now'))",
    'real default (julianday())',
    "text default (strftime('%Y-%m-%d %H:%M:%f' || 'Z', 'now', 'localtime'))",
    "integer default (cast((julianday(('now')) - julianday('1970-01-01')) * 86400000 as integer))",
  ],
}

/** The milliseconds by which the latest time in `t0` is ahead of the clock. */
const leadSql: Record<Engine, string> = {
  postgres: "extract(epoch from max(t0) - (now() at time zone 'utc')) * 1000",
  mariadb: 'timestampdiff(microsecond, utc_timestamp(6), max(t0)) / 1000',
  sqlite: "(unixepoch(max(t0), 'subsec') - unixepoch('subsec')) * 1000",
}

/** The milliseconds between `t0` and a column with another step. */
const driftSql: Record<Engine, string> = {
  postgres: 'extract(epoch from t0 - t7) * 1000',
  mariadb: 'timestampdiff(microsecond, t0, t2) / 1000',
  sqlite: "unixepoch(t0, 'subsec') * 1000 - t9",
}

/** The clock with milliseconds, as a trigger would read it. */
const clockSql: Record<Engine, string> = { postgres: 'now()', mariadb: 'now(3)', sqlite: "datetime('subsec')" }
const nowSql: Record<Engine, string> = { ...clockSql, mariadb: 'utc_timestamp(3)' }
const nowTextSql: Record<Engine, string> = {
  postgres: "to_char(now(), 'YYYY-MM-DD HH24:MI:SS.MS')",
  mariadb: 'cast(utc_timestamp(3) as char)',
  sqlite: clockSql.sqlite,
}

/** The names of the unique keys on `post.at` and `paid.id`. */
const uniqueNames: Record<Engine, readonly [string, string]> = {
  postgres: ['post_at_key', 'paid_once'],
  mariadb: ['at', 'paid_once'],
  sqlite: ['post.at', 'paid.id'],
}

/** Returns commands that each insert one row into `post`. */
export const insertsOf = (firstId: number, count: number): Step[] =>
  Array.from({ length: count }, (_, index) => (tables) => tables.post.insert({ id: firstId + index }))

/** Returns a query for the rows of `post` whose time is not before the next row's. */
export const tiesSql = (column: string): string =>
  `select post.id from post join post later on later.id = post.id + 1 where later.${column} <= post.${column}`

export function insertTimesOn(engine: Engine): void {
  async function start(definitions = spellings[engine]) {
    const columns = definitions.map((definition, index) => `t${index} ${definition}`)
    const { handle, runExternal } = await openDatabase(
      engine,
      `create table post (id integer primary key, n integer default 0, ${columns})`,
    )
    const posts = table<{ id: number }>(handle, 'post')
    return { runExternal, ...(await startSteps({ post: posts.key('id'), appended: posts })) }
  }

  const times = spellings[engine].map((_, index) => `t${index}`)

  it.each(spellings[engine])('gives rising times to inserts and upserts, within a batch and across batches: %s', async (definition) => {
    const shop = await start([definition])
    const writes: ((tables: Parameters<Step>[0], id: number) => void)[] = [
      ({ post }, id) => post.insert({ id }),
      ({ post }, id) => post.upsert({ id, n: 1 }, { add: ['n'] }),
      ({ appended }, id) => appended.insert({ id, n: 2 }),
      ({ post }, id) => post.upsert({ id }),
    ]
    let count = 0
    for (const form of ['batch', 'alone', 'batch'] as const) {
      const steps = writes.flatMap((write) =>
        [++count, ++count, ++count, ++count].map(
          (id): Step =>
            (tables) =>
              write(tables, id),
        ),
      )
      expect(await shop[form](...steps)).toEqual(steps.map(() => null))
      // With steps of 2 ms, the three batches together would nearly use up the lead.
      await sleep(10)
    }
    expect(await shop.runExternal(tiesSql('t0'))).toEqual([])
  })

  it('keeps a time that the handler gives, and the time of a row that an upsert updates', async () => {
    const shop = await start()
    const upsert: Step = ({ post }) => post.upsert({ id: 1, n: 1 }, { add: ['n'] })
    await shop.batch(upsert, ({ post }) => post.insert({ id: 2, t0: '2001-02-03 04:05:06' }))
    const read = () => shop.runExternal(`select ${times} from post order by id`)
    const before = await read()
    await shop.batch(upsert, upsert)
    expect(await read()).toEqual(before)
    expect(await shop.runExternal("select id from post where t0 = '2001-02-03 04:05:06'")).toEqual([{ id: 2 }])
  })

  it("gives a row's defaults the same time, whatever their precision", async () => {
    const shop = await start()
    await shop.batch(...insertsOf(1, 40))
    expect(await shop.runExternal(`select id from post where abs(${driftSql[engine]}) > 1.5`)).toEqual([])
  })

  it.each(['', ...(engine === 'mariadb' ? [] : ['deferrable initially deferred'])])(
    "frees the times of a failed attempt: '%s'",
    async (mode) => {
      const columns = `id integer primary key, parent integer, at ${spellings[engine][0]}, foreign key (parent) references post (id) ${mode}`
      const { handle, runExternal } = await openDatabase(engine, `create table post (${columns})`)
      const shop = await startSteps({ post: table(handle, 'post') })
      const outcomes = await shop.batch(...insertsOf(1, 50), ({ post }) => post.insert({ id: 0, parent: 99 }), ...insertsOf(51, 5))
      expect([outcomes.filter((outcome) => outcome !== null).length, await runExternal(tiesSql('at'))]).toEqual([1, []])
    },
  )

  async function startChecked(check: string) {
    const [time] = spellings[engine]
    const schema = `create table post (id integer primary key, created ${time}, edited ${time}, closed ${time}, check (${check}))`
    const { handle, runExternal } = await openDatabase(engine, schema)
    return { runExternal, ...(await startSteps({ post: table<{ id: number }>(handle, 'post').key('id') })) }
  }

  it('gives two default times of a row the same value', async () => {
    const shop = await startChecked('id > 0')
    const step: Step = ({ post }) => {
      for (let id = 1; id < 90; id++) post.insert({ id, edited: '2001-02-03 04:05:06' })
      post.insert({ id: 90 })
    }
    expect(await shop.batch(step)).toEqual([null])
    expect(await shop.runExternal('select id from post where created = edited')).toEqual([{ id: 90 }])
  })

  it('gives rising default times to a column that a check mentions, and none that is ahead of the clock', async () => {
    const shop = await startChecked('closed >= created')
    const close = `update post set closed = ${clockSql[engine]}`
    const closeAll: Step = (_, { databases }) => databases.database.run({ sql: close, params: [] }).then(() => undefined)
    expect(await shop.batch(...insertsOf(1, 20))).toEqual(Array(20).fill(null))
    // Times that stay behind the clock need a millisecond between the batches for each row.
    await sleep(25)
    expect(await shop.alone(...insertsOf(21, 20), closeAll)).toEqual(Array(21).fill(null))
    expect(await shop.runExternal(tiesSql('created'))).toEqual([])
    expect(await shop.runExternal('select id from post where created <> edited')).toEqual([])
  })

  it('keeps a time behind the clock if a check reaches it through a generated column', async () => {
    const { handle, runExternal } = await openDatabase(
      engine,
      `create table post (id integer, at ${spellings[engine][0]}, closed ${spellings[engine][0]?.split(' ')[0]},
        is_late boolean generated always as (closed < at) stored, check (not is_late))`,
    )
    const shop = await startSteps({ post: table(handle, 'post') })
    await shop.batch(...insertsOf(1, 100))
    await sleep(2)
    await runExternal(`update post set closed = ${nowSql[engine]}`)
    expect(await runExternal('select id from post where closed >= at')).toHaveLength(100)
  })

  it('accepts a row whose check refuses an earlier time than the clock, and refuses an invalid row', async () => {
    const shop = await startChecked('id > 0 and closed >= created')
    const startsNow: Step = async ({ post }, { databases }) => {
      const [{ now }] = await databases.database.run({ sql: `select ${nowTextSql[engine]} as now`, params: [] })
      post.insert({ id: 1, created: now })
    }
    const steps = insertsOf(2, 40)
    const outcomes = await shop.alone(startsNow, ({ post }) => post.insert({ id: 0 }), ...steps)
    expect(outcomes).toEqual([null, expect.stringContaining('sql-failed'), ...steps.map(() => null)])
    expect(await shop.runExternal(`${tiesSql('closed')} and later.closed <> post.closed`)).toEqual([])
  })

  it('shows a trigger no later time than the clock', async () => {
    const skips: Record<Engine, string> = {
      postgres: "when (new.at > (now() at time zone 'utc') + interval '1 ms') execute function skip()",
      mariadb: 'set new.id = if(new.at > sysdate(6), null, new.id)',
      sqlite: "when new.at > datetime('subsec') begin select raise(ignore); end",
    }
    const { handle, runExternal } = await openDatabase(engine, `create table post (id integer, at ${spellings[engine][0]})`)
    const shop = await startSteps({ post: table(handle, 'post') })
    if (engine === 'postgres') await runExternal("create function skip() returns trigger language plpgsql as 'begin return null; end'")
    await runExternal(`create trigger skip before insert on post for each row ${skips[engine]}`)
    const insertsMany: Step = (tables) => void insertsOf(1, 90).map((step) => step(tables, null))
    await shop.batch(insertsMany)
    expect(await runExternal('select distinct at from post where id is not null')).toHaveLength(90)
  })

  it.each([
    ['post', 'invalid'],
    ['tag', 'invalid'],
    ['paid', 'other'],
  ])('reports the violation in %s, although plain defaults would repeat a time', async (name, code) => {
    const { handle } = await openDatabase(
      engine,
      `create table post (id integer, at ${spellings[engine][0]} unique, constraint positive check (id > 0 and at > '2000-01-01'));
        create table tag (id integer, constraint natural_id check (id > 0));
        create table paid (id integer, constraint paid_once unique (id)); insert into paid values (0)`,
    )
    const tables = Object.fromEntries(['post', 'tag', 'paid'].map((each) => [each, table(handle, each)]))
    const constraints = {
      positive: 'invalid',
      natural_id: 'invalid',
      [uniqueNames[engine][0]]: 'repeated',
      [uniqueNames[engine][1]]: 'other',
    }
    const shop = await startSteps(tables, { constraints })
    const step: Step = (tables) => {
      for (let id = 1; id < 30; id++) tables.post.insert({ id })
      tables[name].insert({ id: 0 })
    }
    expect(await shop.batch(step)).toEqual([code])
  })

  it('never lets the default times fall, or run more than 100 ms ahead of the clock', async () => {
    const shop = await start(spellings[engine].slice(0, 1))
    for (const from of [0, 500]) {
      await shop.batch(({ post }) => {
        for (let id = from; id < from + 500; id++) post.insert({ id })
      })
    }
    const [{ ahead } = {}] = await shop.runExternal(`select ${leadSql[engine]} as ahead from post`)
    expect(Number(ahead)).toBeLessThanOrEqual(101)
    expect(Number(ahead)).toBeGreaterThan(-60_000)
    expect(await shop.runExternal('select 1 from post join post later on later.id = post.id + 1 where later.t0 < post.t0')).toEqual([])
  })
}
