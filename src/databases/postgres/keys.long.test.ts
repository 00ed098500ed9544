import fc from 'fast-check'
import pg from 'pg'
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { type Server, serverMissing, startPgbouncer } from '../../testing/servers/index.ts'
import { keys, readAs, values } from '../columns-harness.ts'
import { type ColumnUnderTest, keyConformance } from '../key-conformance.ts'
import type { Database } from '../contract.ts'
import { newGid } from '../engines-harness.ts'
import type { Participant } from '../participant-contract.ts'
import { postgres } from './database.ts'
import type { PostgresOptions } from './options.ts'

const missing = serverMissing('postgres')

const types = `
  create extension citext;
  create collation folded (provider = icu, locale = 'und-u-ks-level1', deterministic = false)`

const moments = readAs(values.moments('0001-01-01T00:00:00'))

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
  keyConformance('as it is installed', {
    columns,
    open: async (tables) =>
      migrated({ url: await newDatabase('postgres'), schema: [types, ...tables.map(({ create }) => create)].join(';') }),
  })

  it('follows a key column that gets another collation or precision while it runs', async () => {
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
    await expect(write()).rejects.toMatchObject({ code: 'sql-conflict', retryable: true })
    expect(await write()).toBe(2)
    expect(await participant.reader.sql`select n from account`).toEqual([{ n: 12 }])
    expect(await participant.reader.sql`select n from price order by amount`).toEqual([{ n: 2 }, { n: 1 }, { n: 1 }])
  })

  it('takes nulls for one key where the unique key says so', async ({ skip }) => {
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
  `PostgreSQL with unusual settings, over %s${missing === null ? '' : ` (skipped: ${missing})`}`,
  (way) => {
    let participant: Participant
    let pool: pg.Pool | undefined
    let pooler: Server | undefined
    afterAll(async () => {
      await participant?.close()
      await pool?.end()
      await pooler?.stop()
    })

    const affected = /^(text|double precision|timestamp(tz)?|date|interval|bytea)$/
    keyConformance(way, {
      // What finds a key is the same statement on each way.
      columns: columns
        .filter(({ type }) => affected.test(type))
        .map(({ keys, ...column }) => (way === 'its own pool' && keys !== undefined ? { ...column, keys } : column)),
      async open(tables) {
        const url = await newDatabase('postgres')
        await byHand(url, unusual.map((setting) => `alter database ${new URL(url).pathname.slice(1)} set ${setting}`).join(';'))
        if (way === 'PgBouncer') pooler = await startPgbouncer({ postgresUrl: url })
        if (way === 'a pool of the user') pool = new pg.Pool({ connectionString: url, max: 1 }).on('error', () => {})
        const visit = 'create table visit (id int primary key, at timestamp default now(), data bytea, share float8, note text)'
        const schema = [
          visit,
          "create table began as select current_setting('timezone') as zone",
          ...tables.map(({ create }) => create),
        ].join(';')
        participant = await migrated({ ...(pool === undefined ? { url: pooler?.url ?? url } : { pool }), schema })
        // Only so does it get past what the client asks for when it connects.
        await pool?.query('set client_encoding = latin1')
        // The other tests here go on with it.
        return { begin: (start) => participant.begin(start), close: async () => {} }
      },
    })

    it('writes now() into a timestamp as it reads it, and gives queries the same values', async () => {
      const row = { id: 1, data: Uint8Array.of(0, 92, 255), share: 0.1 + 0.2, note: '日本' }
      const [now] = await committed(participant, async (database) => {
        await database.insertMany('visit', [row])
        return database.sql`select now() as at`
      })
      expect(now?.['at']).toBeInstanceOf(Date)
      expect(await participant.reader.selectIn('visit', 'data', [row.data, null])).toEqual([{ ...row, ...now }])
    })

    it('migrates in UTC, so that a timestamp that becomes a timestamptz stays the same moment', async () => {
      expect(await participant.reader.sql`select zone from began`).toEqual([{ zone: 'UTC' }])
    })

    it('keeps a decision with its participants', async () => {
      expect(await participant.decideAbort(newGid(), ['a', 'b'])).toMatchObject({ participants: ['a', 'b'] })
    })

    it("leaves the app's SQL its meaning, and others their settings", async () => {
      const read = await committed(participant, (database) => database.sql`select '01/02/2026'::date as day, 'a\\tb' as text`)
      expect(read).toEqual([{ day: '2026-02-01', text: 'a\tb' }])
      const theirs = pool ?? (pooler === undefined ? undefined : new pg.Pool({ connectionString: pooler.url }))
      if (theirs === undefined) return
      if (theirs !== pool) onTestFinished(() => theirs.end())
      const { rows } = await theirs.query("select current_setting('timezone') as zone, current_setting('bytea_output') as bytes")
      expect(rows).toEqual([{ zone: 'Europe/Berlin', bytes: 'escape' }])
    })

    it('warns that other programs write local time into a timestamp', async () => {
      const finding = (await participant.check()).find(({ name }) => name === 'time zone')
      expect(finding).toMatchObject({ level: 'warning', message: expect.stringContaining('Europe/Berlin') })
    })
  },
)
