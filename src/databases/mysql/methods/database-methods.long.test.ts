/**
 * Tests the behaviour of the database methods on MariaDB that the shared suite does not cover: types, collations,
 * duplicate keys, size limits, and SQL text that contains more than one statement.
 */
import mysql2 from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Database, Row, SqlValue } from '../../contract.ts'
import type { Branch, Participant } from '../../participant-contract.ts'
import { codeOf } from '../../../../test/support/assertions.ts'
import { mysqld, onlyOn, type Server, serverMissing, startMariadb } from '../../../../test/support/dev-servers/servers.ts'
import { mysql } from '../database.ts'
import { statementOf } from './raw-sql.ts'
import { literal } from './values.ts'

const missing = serverMissing('mariadb')
const schema = `
  create table item (id varchar(100) collate utf8mb4_bin primary key, n bigint not null, note longtext);
  create table folded (id varchar(100) collate utf8mb4_general_ci primary key, n bigint not null);
  create table latin (id varchar(100) character set latin1 collate latin1_swedish_ci primary key, n bigint not null);
  create table typed (id int primary key auto_increment, big bigint, price decimal(20,4), ratio double, at datetime(3), day date, picture blob, flag tinyint(1), j json);
  create table odd (id int primary key, lng float(10,6), digits varbinary(9), tm time unique, at datetime unique);
  create table flags (active bit(1), mask bit(12));
  create table code (id int primary key, name varchar(20) unique, n int not null default 0);
  create table prefixed (id int primary key, name varchar(20), unique key (name(2)));
  create table \`order\` (\`group\` varchar(20) primary key, \`select\` int);`

/** Unusual driver settings for the user's pool. Values must still be returned in the documented form. */
const theirSettings = {
  decimalNumbers: true,
  dateStrings: true,
  timezone: '+05:00',
  supportBigNumbers: true,
  bigNumberStrings: true,
  charset: 'latin1',
}

let gids = 0

for (const pool of ['its own pool', 'a pool of the user'] as const) {
  describe.skipIf(missing !== null)(`the database methods on MariaDB with ${pool}${missing === null ? '' : ` (${missing})`}`, () => {
    let server: Server
    let admin: mysql2.Connection
    let theirs: mysql2.Pool | null = null
    let one: Participant

    beforeAll(async () => {
      server = await startMariadb({
        settings: { max_allowed_packet: 1024 ** 2, ...(mysqld() === null ? { version: '10.5.1-MariaDB' } : {}) },
      })
      admin = await mysql2.createConnection({ uri: server.url, multipleStatements: true })
      theirs = pool === 'its own pool' ? null : mysql2.createPool({ uri: server.url, connectionLimit: 8, ...theirSettings })
      one = await mysql('shop', theirs === null ? { url: server.url, schema } : { pool: theirs, schema }).connect()
      await one.migrate()
    })
    afterAll(async () => {
      await one?.close()
      await theirs?.end()
      admin?.destroy()
      await server?.stop()
    })

    const begin = (): Promise<Branch> => one.begin({ gid: `v_${gids++}`, statementTimeoutMs: 10_000 })
    /** Runs the callback in a new branch, and commits the branch. */
    const within = async <T>(run: (database: Database) => Promise<T>): Promise<T> => {
      const branch = await begin()
      try {
        const result = await run(branch.database)
        await branch.commit()
        return result
      } finally {
        await branch.abort()
      }
    }
    const empty = (...catalog: string[]): Promise<unknown> => admin.query(catalog.map((table) => `delete from ${table}`).join('; '))
    const all = async (table: string, order = 'id'): Promise<Row[]> =>
      (await admin.query<mysql2.RowDataPacket[]>(`select * from ${table} order by ${order}`))[0]
    const template = (text: string): TemplateStringsArray => Object.assign([text], { raw: [text] })

    it('match a TIME in any notation, in a two-column key and next to a time that the column cannot hold', async () => {
      await admin.query("insert into odd (id, tm) values (70, '07:00:00')")
      await within(async (database) => {
        expect(await database.selectIn('odd', ['id', 'tm'], [[70, '07:00']])).toHaveLength(1)
        expect(await database.deleteIn('odd', 'tm', ['07:00', '08:00', '09:00:00.6'])).toBe(1)
      })
    })

    it.skipIf(onlyOn('MariaDB'))(`work on a server that is too old, and check reports the version${onlyOn('MariaDB')}`, async () => {
      expect((await one.check())[0]).toMatchObject({ name: 'version', level: 'error', message: expect.stringContaining('10.5.1') })
    })

    it('compare a number with a text column as text, so that 0 does not match every word', async () => {
      await empty('item')
      await within(async (database) => {
        await database.insertMany(
          'item',
          ['abc', '0', '1'].map((id) => ({ id, n: 1, note: null })),
        )
        expect(await database.selectIn('item', 'id', [0], { columns: ['id'] })).toEqual([{ id: '0' }])
        expect(await database.deleteIn('item', 'id', [0, 1n])).toBe(2)
        expect(await database.addMany('item', 'id', [{ id: 0, n: 5 }])).toBe(0)
      })
      expect((await all('item')).map(({ id }) => id)).toEqual(['abc'])
      for (const value of ['abc', '1 or 1=1', '', '0x10']) {
        const branch = await begin()
        expect(await codeOf(branch.database.selectIn('code', 'id', [value]))).toBe('sql-failed')
        await branch.abort()
      }
    })

    it('apply every input row of a case-insensitive key to the same table row, and to no other row', async () => {
      await empty('folded', 'latin')
      for (const table of ['folded', 'latin']) {
        await within(async (database) => {
          await database.insertMany(table, [
            { id: 'Ana', n: 0 },
            { id: 'bob', n: 0 },
          ])
          await database.addMany(table, 'id', [
            { id: 'ana', n: 1 },
            { id: 'ANA', n: 10 },
            { id: 'aná', n: 100 },
            { id: 'bob', n: 1 },
          ])
        })
        expect((await all(table)).map(({ n }) => n)).toEqual([111, 1])
        await within((database) =>
          database.updateMany(table, 'id', [
            { id: 'ana', n: 1 },
            { id: 'ANA', n: 2 },
            { id: 'aNa', n: 3 },
            { id: 'aná', n: 4 },
          ]),
        )
        expect((await all(table)).map(({ n }) => n)).toEqual([4, 1])
      }
    })

    it('treat two notations as one key where the server does: numbers, timestamps, text with trailing spaces', async () => {
      await empty('item', 'code', 'typed')
      await within(async (database) => {
        await database.insertMany('item', [{ id: 'a', n: 0, note: new Date(0) }])
        await database.insertMany('code', [{ id: 5, name: 'a' }])
        await database.insertMany('typed', [{ id: 5, big: 0, at: new Date(0) }])
        const add = (table: string, key: string, number: string, ...keys: [SqlValue, SqlValue]): Promise<number> =>
          database.addMany(
            table,
            key,
            keys.map((each, index) => ({ [key]: each, [number]: index + 1 })),
          )
        await add('item', 'id', 'n', 'a', 'a ')
        await add('code', 'id', 'n', 5, '5.0')
        await add('typed', 'at', 'big', new Date(0), '1970-01-01 00:00:00')
      })
      expect(await all('item')).toEqual([{ id: 'a', n: 3, note: '1970-01-01T00:00:00.000Z' }])
      expect([await all('code'), await all('typed')]).toMatchObject([[{ n: 3 }], [{ big: 3 }]])
    })

    it("do not match a key outside the column's character set with question marks, and refuse to store it", async () => {
      await empty('latin')
      const branch = await begin()
      await branch.database.insertMany('latin', [{ id: '??', n: 0 }])
      expect(await branch.database.addMany('latin', 'id', [{ id: '日本', n: 1 }])).toBe(0)
      expect(await codeOf(branch.database.upsertMany('latin', 'id', [{ id: '日本', n: 1 }]))).toBe('sql-failed')
      await branch.abort()
    })

    it('find a key that the column could not hold before its character set was changed', async () => {
      await admin.query('create table town (name varchar(9) primary key) character set latin1')
      const find = () => one.reader.selectIn('town', 'name', ['日本'])
      expect(await find()).toEqual([])
      await admin.query("alter table town convert to character set utf8mb4; insert into town values ('日本')")
      expect(await find()).toEqual([{ name: '日本' }])
    })

    it("count the matched rows regardless of the language of the server's messages", async () => {
      await empty('item')
      await within((database) => database.insertMany('item', [{ id: 'a', n: 1 }]))
      await admin.query("set global lc_messages = 'de_DE'")
      const german = await mysql('shop', { url: server.url }).connect()
      try {
        const branch = await german.begin({ gid: `v_${gids++}`, statementTimeoutMs: 10_000 })
        expect(await branch.database.updateMany('item', 'id', [{ id: 'a', n: 1 }])).toBe(1)
        expect(await branch.database.addMany('item', 'id', [{ id: 'a', n: 0 }])).toBe(1)
        await branch.commit()
      } finally {
        await admin.query("set global lc_messages = 'en_US'")
        await german.close()
      }
    })

    it("use the table's index in any collation, so that unaffected rows are not locked", async () => {
      await empty('item', 'folded', 'latin')
      const ids = Array.from({ length: 500 }, (_, index) => `k${index}`)
      for (const table of ['item', 'folded', 'latin']) {
        await within((database) =>
          database.insertMany(
            table,
            ids.map((id) => ({ id, n: 0, ...(table === 'item' ? { note: null } : {}) })),
          ),
        )
        await admin.query(`analyze table ${table}`)
        const [left, right] = [await begin(), await one.begin({ gid: `v_${gids++}`, statementTimeoutMs: 20_000 })]
        await left.database.addMany(table, 'id', [
          { id: 'k1', n: 1 },
          { id: 'k2', n: 1 },
          { id: 'k1', n: 1 },
        ])
        await left.database.updateMany(table, 'id', [{ id: 'k3', n: 7 }])
        expect(
          await right.database.addMany(table, 'id', [
            { id: 'k100', n: 1 },
            { id: 'k101', n: 1 },
          ]),
        ).toBe(2)
        await right.commit()
        await left.commit()
        expect((await all(table)).reduce((sum, { n }) => sum + Number(n), 0)).toBe(12)
      }
    })

    it('need only about one statement per 900 rows', async () => {
      await empty('item')
      const count = 10_000
      const rows = Array.from({ length: count }, (_, index) => ({ id: `r${index}`, n: 1, note: `note ${index}` }))
      const branch = await begin()
      const statements = async (run: () => Promise<unknown>): Promise<number> => {
        const questions = async () => Number((await branch.database.sql<{ Value: string }>`show session status like 'Questions'`)[0]?.Value)
        const before = await questions()
        await run()
        return (await questions()) - before
      }
      const bound = Math.ceil(count / 900) + 6
      const changes = rows.map(({ id }) => ({ id, n: 1 }))
      for (const run of [
        () => branch.database.insertMany('item', rows),
        () => branch.database.addMany('item', 'id', changes),
        () =>
          branch.database.updateMany(
            'item',
            'id',
            changes.map(({ id }) => ({ id, n: 5 })),
          ),
        () => branch.database.upsertMany('item', 'id', rows, { add: ['n'] }),
        () => branch.database.insertMany('item', rows, { onConflict: 'ignore' }),
        async () =>
          expect(
            (
              await branch.database.selectIn(
                'item',
                'id',
                rows.map(({ id }) => id),
              )
            ).length,
          ).toBe(count),
      ])
        expect(await statements(run)).toBeLessThanOrEqual(bound)
      await branch.commit()
      const [row] = (await admin.query<mysql2.RowDataPacket[]>('select count(*) as c, sum(n) as s from item'))[0]
      expect([Number(row?.['c']), Number(row?.['s'])]).toEqual([count, 6 * count])
      expect(
        await within((database) =>
          database.deleteIn(
            'item',
            'id',
            rows.map(({ id }) => id),
          ),
        ),
      ).toBe(count)
    })

    it('ignore conflicts by keeping existing rows and counting new ones, without hiding other errors', async () => {
      await empty('item')
      expect(await within((database) => database.insertMany('item', [{ id: 'a', n: 1, note: null }]))).toBe(1)
      const again = await within((database) =>
        database.insertMany(
          'item',
          ['a', 'b', 'c', 'c'].map((id) => ({ id, n: 9, note: null })),
          { onConflict: 'ignore' },
        ),
      )
      expect(again).toBe(2)
      expect(await within((database) => database.upsertMany('item', ['id', 'n', 'note'].slice(0, 1), [{ id: 'a', n: 4, note: 'x' }]))).toBe(
        1,
      )
      for (const row of [
        { id: 'z', n: null, note: null },
        { id: 'x'.repeat(101), n: 1, note: null },
        { id: 'z', n: 2n ** 70n, note: null },
      ]) {
        const branch = await begin()
        expect(await codeOf(branch.database.insertMany('item', [row], { onConflict: 'ignore' }))).toBe('sql-failed')
        await branch.abort()
      }
      expect((await all('item')).map(({ id, n }) => [id, n])).toEqual([
        ['a', 4],
        ['b', 9],
        ['c', 9],
      ])
    })

    it('refuse an upsert on columns that are not a unique key', async () => {
      await empty('code')
      for (const upsert of [
        (database: Database) => database.upsertMany('item', 'note', [{ id: 'q', n: 1, note: 'x' }]),
        // A prefix index does not qualify, because the server treats all names with the same prefix as one key.
        (database: Database) => database.upsertMany('prefixed', 'name', [{ id: 1, name: 'ana' }]),
      ]) {
        const branch = await begin()
        expect(await codeOf(upsert(branch.database))).toBe('sql-failed')
        await branch.abort()
      }
      expect(
        await within((database) =>
          database.upsertMany(
            'code',
            'name',
            [
              { id: 1, name: 'a', n: 1 },
              { id: 1, name: 'a', n: 2 },
            ],
            { add: ['n'] },
          ),
        ),
      ).toBe(2)
      expect(await all('code')).toMatchObject([{ id: 1, name: 'a', n: 3 }])
    })

    it('preserve values exactly: bigint, decimals, dates, bytes, JSON text', async () => {
      await empty('typed')
      const at = new Date('2026-03-29T01:30:00.123Z')
      const row = {
        id: 1,
        big: 2n ** 62n + 1n,
        price: '1234567890123456.7891',
        ratio: 0.1,
        at,
        day: '2026-03-29',
        picture: new Uint8Array([0, 255, 39, 92]),
        flag: true,
        j: '{"a": [1, "é"]}',
      }
      const [found] = await within(async (database) => {
        await database.insertMany('typed', [row])
        await database.addMany('typed', 'id', [
          { id: 1, big: 1, price: 0.0001, ratio: 0.2 },
          { id: 1, big: 1n, price: '0.0001', ratio: 0 },
        ])
        return database.selectIn('typed', 'at', [at])
      })
      expect(found).toEqual({ ...row, big: 2n ** 62n + 3n, price: '1234567890123456.7893', ratio: 0.1 + 0.2, flag: 1 })
      const [sums] = await one.reader.sql`select sum(big) as big, sum(flag) as flags, sum(price) as price, avg(flag) as mean from typed`
      expect(sums).toEqual({ big: 2n ** 62n + 3n, flags: 1, price: '1234567890123456.7893', mean: '1.0000' })
      const big = 2n ** 62n + 3n
      expect(
        await one.reader
          .sql`select id from typed where big = ${big} and at = ${at} and picture = ${row.picture} and big - ${1} = ${big - 1n}`,
      ).toEqual([{ id: 1 }])
    })

    it("read a FLOAT with its column's decimal places, and return both of two columns with the same name", async () => {
      await within((database) => database.insertMany('odd', [{ id: 1, lng: -122.085823 }]))
      for (const options of [{}, { columns: ['LNG'] }])
        expect.soft(Object.values((await one.reader.selectIn('odd', 'id', [1], options))[0] ?? {})).toContain(-122.085823)
      expect(await one.reader.sql`select 1e0 as v, 'high' as v, 'low' as w, 2e0 as w`).toEqual([
        { 'v:1': 1, 'v': 'high', 'w:1': 'low', 'w': 2 },
      ])
    })

    it('add numerically to digits that are stored in a binary column', async () => {
      await within(async (database) => {
        await database.insertMany('odd', [{ id: 2, digits: '10' }])
        await database.addMany('odd', 'id', [{ id: 2, digits: 5 }])
        expect(await database.selectIn('odd', 'digits', [15], { columns: ['id'] })).toEqual([{ id: 2 }])
      })
    })

    it('match the same rows for a TIME or DATETIME key, whether it is given alone or with other keys', async () => {
      await within((database) => database.insertMany('odd', [{ id: 3, tm: '10:00:01', at: '2024-01-01 10:00:00' }]))
      for (const [by, key, other] of [
        ['tm', '10:00:00.6', '12:00:00'],
        ['at', '2024-01-01T10:00:00.000Z', '2020-01-01'],
      ] as const) {
        const resultOrCode = (run: (database: Database) => Promise<number>) => within(run).catch(({ code }) => code)
        const update = (...keys: string[]) =>
          resultOrCode((database) =>
            database.updateMany(
              'odd',
              by,
              keys.map((each) => ({ [by]: each, lng: 1 })),
            ),
          )
        const amongOthers = await update(key, other)
        expect.soft(await update(key), key).toBe(amongOthers)
      }
      expect(await within((database) => database.deleteIn('odd', 'tm', ['10:00:00.6']))).toBe(0)
    })

    it('do not round a key that has more decimal places than its column', async () => {
      await admin.query('create table cell (g int, k int, n int, primary key (g, k)); insert into cell values (0, 7, 0), (0, 9, 0)')
      for (const others of [[], [2_147_483_647], [2_147_483_647, 1e-40]]) {
        const keys = [7.25, ...others].map((k) => [0, k])
        expect.soft(await one.reader.selectIn('cell', ['g', 'k'], keys), String(others)).toEqual([])
      }
    })

    it('refuse values that the server would store as a different value', async () => {
      const bad: [string, SqlValue][] = [
        ['big', 'abc'],
        ['big', Number.NaN],
        ['ratio', Number.POSITIVE_INFINITY],
        ['at', 5],
        ['at', new Date(Number.NaN)],
        ['j', 'a\ud800'],
        ['big', new Date(0)],
        ['price', { a: 1 } as never],
      ]
      for (const [column, value] of bad) {
        const branch = await begin()
        expect(await codeOf(branch.database.insertMany('typed', [{ [column]: value }])), `${column} ${String(value)}`).toBe('sql-failed')
        await branch.abort()
      }
    })

    it('adapt to a changed column type after the first attempt has failed', async () => {
      await admin.query('create table shape (id int primary key, v int)')
      await within((database) => database.insertMany('shape', [{ id: 1, v: 1 }]))
      await admin.query('alter table shape modify v varchar(10)')
      const write = () => within((database) => database.insertMany('shape', [{ id: 2, v: 'text' }]))
      expect(await codeOf(write())).toBe('sql-failed')
      expect(await write()).toBe(1)
      await admin.query('drop table shape')
    })

    it('refuse an upsert after another program has replaced its unique key, and insert nothing', async () => {
      await admin.query('create table client (id int primary key auto_increment, mail varchar(50) not null, n int, unique key one (mail))')
      const upsert = (n: number) => within((database) => database.upsertMany('client', ['mail'], [{ mail: 'a', n }]))
      await upsert(1)
      await admin.query('alter table client drop index one, add unique key one (mail, n)')
      expect(await codeOf(upsert(2))).toBe('sql-conflict')
      expect(await codeOf(upsert(2))).toBe('sql-failed')
      expect((await admin.query<mysql2.RowDataPacket[]>('select n from client'))[0]).toEqual([{ n: 1 }])
      await admin.query('drop table client')
    })

    it('accept table and column names that are SQL keywords', async () => {
      expect(
        await within((database) =>
          database.upsertMany('order', 'group', [
            { group: 'a', select: 1 },
            { group: 'a', select: 2 },
          ]),
        ),
      ).toBe(2)
      expect(await one.reader.selectIn('order', 'group', ['a'])).toEqual([{ group: 'a', select: 2 }])
    })

    it("report a row that exceeds the server's packet limit, and the connection stays usable", async () => {
      const branch = await begin()
      await branch.savepoint()
      expect(await codeOf(branch.database.insertMany('item', [{ id: 'huge', n: 1, note: 'x'.repeat(1024 ** 2) }]))).toBe('sql-failed')
      await branch.rollbackToSavepoint()
      expect(await codeOf(branch.database.sql`select length(${'日'.repeat(400_000)})`)).toBe('sql-failed')
      await branch.rollbackToSavepoint()
      const rows = Array.from({ length: 12 }, (_, index) => ({ id: `large${index}`, n: 1, note: '日'.repeat(100_000) }))
      expect(await branch.database.insertMany('item', rows)).toBe(12)
      await branch.abort()
    })

    it('send a large statement once max_allowed_packet has been raised, without a restart', async () => {
      const length = 2 * 1024 ** 2
      const query = () => one.reader.sql`select length(${'x'.repeat(length)}) as n`
      await expect(query()).rejects.toThrow('max_allowed_packet')
      await admin.query(`set global max_allowed_packet = ${2 * length}`)
      try {
        await expect.poll(query, { timeout: 10_000 }).toEqual([{ n: length }])
      } finally {
        await admin.query(`set global max_allowed_packet = ${1024 ** 2}`)
      }
    })

    it.each([
      'commit',
      'BEGIN',
      'start transaction',
      "xa end 'a'",
      '  \n\t commit',
      ';;commit',
      '-- a comment\ncommit',
      '# a comment\ncommit',
      '/* a comment */ rollback',
      '/*! commit */',
      '/*!50000 drop table item */',
      '/*M! drop table item */',
      'select 1 /*!, sleep(0) */',
      'select 1; delete from item',
      "insert into item (id, n) values ('q', 1); commit",
      "select 'a\\'; drop table item; -- ';drop table item",
      'set session sql_mode = 0',
      'lock tables item write',
      'truncate item',
      'alter table item add x int',
      "prepare s from 'commit'",
      'delete from headrace_branch',
      'select * from `Headrace_Decision`',
    ])('refuse a statement that a handler may not run: %j', async (text) => {
      await empty('item')
      const branch = await begin()
      expect(await codeOf(branch.database.sql(template(text)))).toBe('statement-refused')
      await branch.abort()
      expect(await codeOf(one.reader.sql(template(text)))).toBe('statement-refused')
      expect(await all('item')).toEqual([])
    })

    it.each([
      "insert into item (id, n) values ('a;b', 1);",
      "insert into item (id, n) values ('a;b', 1) ; ; ",
      "insert into item (id, n) values ('a;b', 1); -- done",
      'insert into item (id, n) values ("a;b", 1) # ; delete from item',
      "insert into item (id, n) values ('a;b', 1) /* ; */",
    ])('accept trailing semicolons and comments after a statement: %j', async (text) => {
      await empty('item')
      await within((database) => database.sql(template(text)))
      expect((await all('item')).map(({ id }) => id)).toEqual(['a;b'])
    })

    it('refuse a value inside quotes or a comment, because the value could close them', async () => {
      const hostile = "x' or 1=1 -- "
      const branch = await begin()
      expect(await codeOf(branch.database.sql`select * from item where id = '${hostile}'`)).toBe('statement-refused')
      expect(await codeOf(branch.database.sql`select 1 /* ${'*/ drop table item'} */`)).toBe('statement-refused')
      expect(await codeOf(branch.database.sql`select 1 -- ${'\n drop table item'}`)).toBe('statement-refused')
      expect(await codeOf(branch.database.sql`select \`${'a'}\``)).toBe('statement-refused')
      await branch.abort()
      const [row] = await one.reader.sql`select ${hostile} as v, '?' as q, 5 -${-3} as m, ${"a\\'b\0"} as z`
      expect(row).toEqual({ v: hostile, q: '?', m: 8, z: "a\\'b\0" })
    })

    it('distinguish reads from writes, and count a function that may write as a write', async () => {
      const cases: [string, boolean][] = [
        ['select count(*), max(n) from item where id in (select id from item)', false],
        ['/* a */ select * from item', false],
        ['select nosuch.f(1)', true],
        ['select my_function(1)', true],
        ['select n from item for update', true],
        ['select @a := 1', true],
        ['select n from item lock in share mode', true],
        ['select `f` (1)', true],
        ["(select ifnull((n), 0), 'for f(1)' from item)", false],
        ['show tables', false],
        ['with x as (select 1) select * from x', true],
        ['delete from item', true],
      ]
      for (const [text, wrote] of cases) {
        const branch = await begin()
        await branch.database.sql(template(text)).catch(() => undefined)
        expect(branch.wrote, text).toBe(wrote)
        await branch.abort()
      }
    })

    it('return a row only once, even if two notations of its key are sent in separate statements', async () => {
      await empty('folded')
      await within(async (database) => {
        await database.insertMany('folded', [{ id: 'Ana', n: 1 }])
        const keys = ['ana', ...Array.from({ length: 1_000 }, (_, index) => `k${index}`), 'ANA']
        expect(await database.selectIn('folded', 'id', keys, { columns: ['n'] })).toEqual([{ n: 1 }])
      })
    })

    it('find rows by JSON and BIT keys, and read a BIT value the same way from every kind of expression', async () => {
      await empty('typed', 'flags')
      await within(async (database) => {
        const j = '{"a": [1, 2]}'
        await database.insertMany(
          'typed',
          [j, '{"a": [1, 3]}'].map((each, id) => ({ id: id + 1, j: each, big: 0 })),
        )
        expect(await database.selectIn('typed', 'j', [j, '[]'], { columns: ['id'] })).toEqual([{ id: 1 }])
        expect(
          await database.selectIn(
            'typed',
            ['big', 'j'],
            [
              [0, j],
              [0, '[]'],
            ],
            { columns: ['id'] },
          ),
        ).toEqual([{ id: 1 }])
        expect(await database.updateMany('typed', 'j', [{ j, big: 1 }])).toBe(1)
        expect(
          await database.addMany(
            'typed',
            'j',
            [j, '[]', j].map((each) => ({ j: each, big: 1 })),
          ),
        ).toBe(2)
        expect(
          await database.updateMany(
            'typed',
            'j',
            [j, '{"a": [1, 3]}'].map((each) => ({ j: each, flag: 1 })),
          ),
        ).toBe(2)
        await database.insertMany('flags', [{ active: false, mask: Uint8Array.of(1, 49) }])
        expect(await database.selectIn('flags', 'mask', [Uint8Array.of(1, 49)])).toEqual([{ active: 0, mask: 305 }])
        for (const text of [
          'select max(active) as active, min(mask) as mask from flags',
          'select coalesce(active, active) as active, ifnull(mask, mask) as mask from flags',
          'select (select active from flags) as active, (select mask from flags) as mask',
          'select * from flags union select * from flags',
          'select * from (select max(active) as active, max(mask) as mask from flags) as most',
        ])
          expect.soft(await database.sql(template(text)), text).toEqual([{ active: 0, mask: 305 }])
      })
    })
  })
}

describe('a SQL literal', () => {
  const quote = (text: string): string => `'${text}'`

  it('is an exact number without an exponent, which would make it a double, unless it is too long for the server', () => {
    const cases: [SqlValue, string][] = [
      [1e21, '1000000000000000000000'],
      [1e-7, '0.0000001'],
      [-1.5e-7, '-0.00000015'],
      [0.1, '0.1'],
      [-0, '0'],
      [1e-300, '1e-300'],
      [1.5e100, '1.5e+100'],
      [2n ** 64n, '18446744073709551616'],
      [true, '1'],
      [null, 'null'],
      [new Uint8Array([1, 255]), "x'01ff'"],
    ]
    for (const [value, text] of cases) expect(literal(value, 'v', quote)).toBe(text)
  })

  it('is surrounded by spaces, so that it cannot merge with adjacent SQL text', () => {
    expect(statementOf(['select 1 -', ''], [-1], 'shop', quote, new Set()).text).toBe('select 1 - -1 ')
  })
})
