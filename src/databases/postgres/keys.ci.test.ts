import * as fc from 'fast-check'
import pg from 'pg'
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { type Server, serverMissing, startPgbouncer } from '../../../test/support/dev-servers/servers.ts'
import { keys, readAs, values } from '../../../test/support/databases/column-values.ts'
import { type ColumnUnderTest, keyConformance } from '../../../test/support/databases/key-conformance.ts'
import type { Database } from '../contract.ts'
import { newGid } from '../../../test/support/databases/engines.ts'
import type { Participant } from '../participant-contract.ts'
import { postgres } from './database.ts'
import type { PostgresOptions } from './options.ts'

const missing = serverMissing('postgres')

const types = `
  create extension citext;
  create collation folded (provider = icu, locale = 'und-u-ks-level1', deterministic = false);
  create type cash as (amount numeric, currency text);
  create domain fee as cash;
  create domain numbers as int[];
  create domain frame as box;
  create domain code as varchar(3);
  create schema kinds;
  create type kinds."Mood" as enum ('a,b', 'NULL')`

const moments = readAs(values.moments('0001-01-01T00:00:00'))

/** Column types whose values are written and read in their text form, each with sample values. */
const printed: Readonly<Record<string, readonly string[]>> = {
  cash: ['(1.5,EUR)', '(,)', '(2,"a ""b"", c")'],
  fee: ['(1.5,EUR)', '(,)'],
  'cash[]': ['{"(1.5,EUR)","(2,)"}', '{}'],
  'fee[]': ['{"(1.5,EUR)",NULL}'],
  numbers: ['{1,2}', '{}'],
  frame: ['(1,1),(0,0)'],
  code: ['abc', ''],
  'kinds."Mood"': ['a,b', 'NULL'],
  'kinds."Mood"[]': ['{"a,b","NULL"}'],
  'bit(3)': ['101'],
  '"char"': ['a'],
  name: ['a b'],
  int4range: ['[1,3)', 'empty'],
  int2vector: ['1 2'],
  point: ['(1,2)'],
  tsvector: ["'a':1 'b'"],
  xml: ['<a b="c"/>'],
  inet: ['10.0.0.0/8'],
}

const columns: readonly ColumnUnderTest[] = [
  { type: 'text', keys: [...keys.texts, ...keys.numbersForTexts], values: values.texts },
  { type: 'varchar(40)', keys: [new Date(0), '1970-01-01T00:00:00.000Z'] },
  { type: 'char(20)', keys: keys.texts },
  { type: 'citext', keys: keys.texts },
  { type: 'text collate folded', keys: keys.texts },
  { type: 'int', keys: keys.integers, values: values.integers },
  { type: 'bigint', keys: keys.bigints, values: values.bigints },
  { type: 'numeric', keys: keys.decimals },
  { type: 'numeric(22, 2)', keys: keys.decimals, values: values.decimals },
  { type: 'real', keys: keys.floats, values: values.floats },
  { type: 'double precision', keys: keys.floats, values: values.doubles },
  { type: 'timestamptz', keys: keys.moments, values: moments },
  { type: 'timestamp', keys: keys.moments, values: moments },
  { type: 'timestamp(0)', keys: keys.moments },
  { type: 'date', keys: keys.days, values: values.days },
  {
    type: 'interval',
    keys: ['1 day', '24 hours', '1 hour'],
    values: readAs(fc.constantFrom('1 day', '-1 days +02:03:04', '1 year 2 mons')),
  },
  { type: 'bytea', keys: keys.bytes, values: values.bytes },
  { type: 'boolean', keys: keys.booleans, values: readAs(fc.boolean()) },
  { type: 'uuid', keys: keys.uuids, values: values.uuids },
  { type: 'jsonb', keys: keys.json, values: values.json },
  { type: 'json', values: values.json },
  { type: 'int[]', keys: ['{1,2}', '{1, 2}', '{2,1}', '{}'], values: readAs(fc.constantFrom('{1,2}', '{}', '{NULL}', '{{1},{2}}')) },
  { type: 'box', values: readAs(fc.constantFrom('(1,1),(0,0)', '(3,4),(1,2)')) },
  ...Object.entries(printed).map(([type, texts]) => ({ type, values: readAs(fc.constantFrom(...texts)) })),
]

async function byHand(url: string, text: string): Promise<void> {
  const client = new pg.Client({ connectionString: url })
  await client.connect()
  try {
    await client.query(text)
  } finally {
    await client.end()
  }
}

async function migrated(options: PostgresOptions): Promise<Participant> {
  const participant = await postgres('shop', { connectTimeoutMs: 20_000, ...options }).connect()
  await participant.migrate()
  return participant
}

async function committed<T>(participant: Participant, run: (database: Database) => Promise<T>): Promise<T> {
  const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 20_000 })
  try {
    const result = await run(branch.database)
    await branch.commit()
    return result
  } finally {
    await branch.abort()
  }
}

describe.skipIf(missing !== null)(`PostgreSQL${missing === null ? '' : ` (skipped: ${missing})`}`, () => {
  keyConformance('with the default server settings', {
    columns,
    open: async (tables) =>
      migrated({ url: await newDatabase('postgres'), schema: [types, ...tables.map(({ create }) => create)].join(';') }),
  })

  it('adapts when the collation or precision of a key column changes while the participant is open', async () => {
    const url = await newDatabase('postgres')
    const schema = `${types}; create table account (mail text primary key, n int); create table price (amount numeric(9, 1) primary key, n int)`
    const participant = await migrated({ url, schema })
    onTestFinished(() => participant.close())
    const write = () =>
      committed(participant, async (database) => {
        await database.upsertMany(
          'price',
          'amount',
          [
            { amount: 1.01, n: 1 },
            { amount: 1.02, n: 1 },
          ],
          { add: ['n'] },
        )
        return database.addMany('account', 'mail', [
          { mail: 'Ann', n: 1 },
          { mail: 'ann', n: 10 },
        ])
      })
    await byHand(url, "insert into account values ('Ann', 0)")
    expect(await write()).toBe(1)
    await byHand(url, 'alter table account alter mail type text collate folded; alter table price alter amount type numeric(9, 2)')
    // Each changed table costs one retry.
    for (const change of ['definition', 'collation'])
      await expect(write()).rejects.toMatchObject({ code: 'sql-conflict', retryable: true, message: expect.stringContaining(change) })
    expect(await write()).toBe(2)
    expect(await participant.reader.sql`select n from account`).toEqual([{ n: 12 }])
    expect(await participant.reader.sql`select n from price order by amount`).toEqual([{ n: 2 }, { n: 1 }, { n: 1 }])
  })

  it('handles several rows whose key is of a composite type, or whose column overrides the collation of its type', async () => {
    const schema = `${types}; create domain mail as text collate "C"; create type pair as (a int, b text);
      create table mails (k mail collate folded primary key, n int); create table pairs (k pair primary key, n int)`
    const participant = await migrated({ url: await newDatabase('postgres'), schema })
    onTestFinished(() => participant.close())
    for (const [table, ...keyValues] of [
      ['mails', 'a', 'b', 'B'],
      ['pairs', '(1,a)', '(2,b)', '(02,b)'],
    ] as const) {
      const rows = keyValues.map((k) => ({ k, n: 1 }))
      await committed(participant, (database) => database.upsertMany(table, 'k', rows, { add: ['n'] }))
      expect(await committed(participant, (database) => database.addMany(table, 'k', rows))).toBe(3)
      expect(await participant.reader.selectIn(table, 'k', [keyValues[2]])).toEqual([{ k: keyValues[1], n: 4 }])
      expect(await committed(participant, (database) => database.deleteIn(table, 'k', keyValues))).toBe(2)
    }
  })

  it('finds the rows written for a number above 2^53 and for the equal bigint, by a multi-column key', async () => {
    const participant = await migrated({ url: await newDatabase('postgres'), schema: 'create table big (k bigint primary key, g int)' })
    onTestFinished(() => participant.close())
    const large = [2 ** 60, 2n ** 60n]
    await committed(participant, (database) =>
      database.insertMany(
        'big',
        large.map((k) => ({ k, g: 1 })),
      ),
    )
    expect(
      await participant.reader.selectIn(
        'big',
        ['k', 'g'],
        large.map((k) => [k, 1]),
      ),
    ).toHaveLength(2)
  })

  it("takes no snapshot before the app's first query, on a user-supplied pool", async () => {
    const url = await newDatabase('postgres')
    const pool = new pg.Pool({ connectionString: url }).on('error', () => {})
    onTestFinished(() => pool.end())
    const participant = await migrated({ pool, isolation: 'repeatable read', schema: 'create table seat (n int)' })
    onTestFinished(() => participant.close())
    const seen = await committed(participant, async (database) => {
      await database.sql`lock table seat in access share mode`
      await byHand(url, 'insert into seat values (1)')
      return database.sql`select n from seat`
    })
    expect(seen).toEqual([{ n: 1 }])
  })

  it('treats nulls as the same key if the unique key is NULLS NOT DISTINCT', async ({ skip }) => {
    const url = await newDatabase('postgres')
    const participant = await migrated({ url })
    onTestFinished(() => participant.close())
    const [server] = await participant.reader.sql`select current_setting('server_version_num')::int as version`
    skip(Number(server?.['version']) < 150_000, 'NULLS NOT DISTINCT needs PostgreSQL 15')
    await byHand(url, 'create table tally (a text, b text, n int, unique nulls not distinct (a) include (n), unique (b))')
    const rows = [1, 2].map((n) => ({ a: null, n }))
    await committed(participant, (database) => database.upsertMany('tally', 'a', rows, { add: ['n'] }))
    expect(await participant.reader.sql`select n from tally`).toEqual([{ n: 3 }])
  })
})

const unusual = [
  "timezone = 'Europe/Berlin'",
  "datestyle = 'SQL, DMY'",
  'intervalstyle = sql_standard',
  'bytea_output = escape',
  'extra_float_digits = -3',
  'client_encoding = latin1',
  'standard_conforming_strings = off',
  'array_nulls = off',
  'transform_null_equals = on',
  'quote_all_identifiers = on',
]

describe.skipIf(missing !== null).each(['its own pool', 'a pool of the user', 'PgBouncer'] as const)(
  `PostgreSQL with unusual settings, connected through %s${missing === null ? '' : ` (skipped: ${missing})`}`,
  (poolKind) => {
    let participant: Participant
    let pool: pg.Pool | undefined
    let pooler: Server | undefined
    afterAll(async () => {
      await participant?.close()
      await pool?.end()
      await pooler?.stop()
    })

    const affected = /^(text|double precision|timestamp(tz)?|date|interval|bytea)$/
    keyConformance(poolKind, {
      // Keys are tested only on Headrace's own pool, because the statements that look up a key are the same for every kind of pool.
      columns: columns
        .filter(({ type }) => affected.test(type))
        .map(({ keys, ...column }) => (poolKind === 'its own pool' && keys !== undefined ? { ...column, keys } : column)),
      async open(tables) {
        const url = await newDatabase('postgres')
        await byHand(url, unusual.map((setting) => `alter database ${new URL(url).pathname.slice(1)} set ${setting}`).join(';'))
        if (poolKind === 'PgBouncer') pooler = await startPgbouncer({ postgresUrl: url })
        if (poolKind === 'a pool of the user') pool = new pg.Pool({ connectionString: url, max: 1 }).on('error', () => {})
        const visit = 'create table visit (id int primary key, at timestamp default now(), data bytea, share float8, note text)'
        const schema = [
          visit,
          "create table began as select current_setting('timezone') as zone",
          ...tables.map(({ create }) => create),
        ].join(';')
        participant = await migrated({ ...(pool === undefined ? { url: pooler?.url ?? url } : { pool }), schema })
        // The client requests its own encoding when it connects, which overrides the database's setting. Only a SET in the
        // session changes the encoding.
        await pool?.query('set client_encoding = latin1')
        // `close` does nothing, because the other tests in this group still use the participant.
        return { begin: (start) => participant.begin(start), close: async () => {} }
      },
    })

    it('writes and reads now() in a timestamp column consistently, and returns the same values to the reader', async () => {
      const row = { id: 1, data: Uint8Array.of(0, 92, 255), share: 0.1 + 0.2, note: '日本' }
      const [now] = await committed(participant, async (database) => {
        await database.insertMany('visit', [row])
        return database.sql`select now() as at`
      })
      expect(now?.['at']).toBeInstanceOf(Date)
      expect(await participant.reader.selectIn('visit', 'data', [row.data, null])).toEqual([{ ...row, ...now }])
    })

    it('runs migrations in UTC, so that changing a timestamp to a timestamptz preserves the instant', async () => {
      expect(await participant.reader.sql`select zone from began`).toEqual([{ zone: 'UTC' }])
    })

    it.each([true, false])(
      "uses the session's time zone for the raw client, and UTC for its own statements (client first: %s)",
      async (isFirst) => {
        const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 20_000 })
        onTestFinished(() => branch.abort())
        const ours = async () => (await branch.database.sql`select current_setting('timezone') as zone`)[0]?.['zone']
        const theirs = async () => (await (branch.client as pg.PoolClient).query('show timezone')).rows[0].TimeZone
        if (isFirst) await theirs()
        await branch.savepoint()
        expect([await ours(), await theirs(), await ours(), await theirs()]).toEqual(['UTC', 'Europe/Berlin', 'UTC', 'Europe/Berlin'])
        await expect(branch.database.sql`select 1 / 0`).rejects.toThrow('division by zero')
        await branch.rollbackToSavepoint()
        expect([await theirs(), await ours()]).toEqual(['Europe/Berlin', 'UTC'])
      },
    )

    it.each([300, 20_000])(
      'restores its settings after they were reset through the raw client (statementTimeoutMs: %i)',
      async (statementTimeoutMs) => {
        const first = await participant.begin({ gid: newGid(), statementTimeoutMs: 20_000 })
        await (first.client as pg.PoolClient).query('reset all')
        await first.commit()
        const next = await participant.begin({ gid: newGid(), statementTimeoutMs })
        onTestFinished(() => next.abort())
        expect(await next.database.sql`select 'a'::bytea as data`).toEqual([{ data: Uint8Array.of(97) }])
      },
    )

    it('stores a decision together with its participants', async () => {
      expect(await participant.decideAbort(newGid(), ['a', 'b'])).toMatchObject({ participants: ['a', 'b'] })
    })

    it("does not change the meaning of the app's SQL, or the settings of other users of the pool", async () => {
      const read = await committed(participant, (database) => database.sql`select '01/02/2026'::date as day, 'a\\tb' as text`)
      expect(read).toEqual([{ day: '2026-02-01', text: 'a\tb' }])
      const theirs = pool ?? (pooler === undefined ? undefined : new pg.Pool({ connectionString: pooler.url }))
      if (theirs === undefined) return
      if (theirs !== pool) onTestFinished(() => theirs.end())
      const { rows } = await theirs.query("select current_setting('timezone') as zone, current_setting('bytea_output') as bytes")
      expect(rows).toEqual([{ zone: 'Europe/Berlin', bytes: 'escape' }])
    })

    it('warns that other programs write local time into timestamp columns', async () => {
      const finding = (await participant.check()).find(({ name }) => name === 'time zone')
      expect(finding).toMatchObject({ level: 'warning', message: expect.stringContaining('Europe/Berlin') })
    })
  },
)
