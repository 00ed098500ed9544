import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { DatabaseSync } from 'node:sqlite'
import * as fc from 'fast-check'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { Database, Row, SqlValue } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { readHandle, writeHandle } from '../database-handles.ts'
import { openDatabase } from '../../../connections/sqlite/file.ts'
import { DatabaseMethods } from './database-methods.ts'

let folder: string
let file: DatabaseSync
let db: Database

beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'headrace-methods-'))
  file = openDatabase('shop', join(folder, 'shop.sqlite'), { synchronous: 'normal', cacheKiB: 1024 })
  file.exec(`
    create table item (sku text primary key not null, remaining integer, price real, picture blob, at text);
    create table part (a text not null, b integer not null, n integer not null default 0, note text, primary key (a, b)) without rowid;
    create table headrace_fence (scope text primary key not null)`)
  const methods = new DatabaseMethods('shop', file)
  db = writeHandle(async (call) => methods.run(call))
})

afterEach(() => {
  file.close()
  rmSync(folder, { recursive: true, force: true })
})

const items = (): Row[] => file.prepare('select sku, remaining from item order by sku').all() as Row[]
const parts = (): unknown[][] =>
  (file.prepare('select a, b, n, note from part order by a, b').all() as Row[]).map((row) => Object.values(row))

async function refusal(running: Promise<unknown>): Promise<HeadraceError> {
  try {
    await running
  } catch (error) {
    if (HeadraceError.is(error)) return error
    throw error
  }
  throw new Error('It was not refused.')
}
const codeOf = async (running: Promise<unknown>): Promise<string> => (await refusal(running)).code

describe('insertMany', () => {
  it('inserts all rows and returns their count', async () => {
    expect(
      await db.insertMany('item', [
        { sku: 'a', remaining: 1 },
        { remaining: 2, sku: 'b' },
      ]),
    ).toBe(2)
    expect(items()).toEqual([
      { sku: 'a', remaining: 1 },
      { sku: 'b', remaining: 2 },
    ])
  })

  it("fails on a duplicate key, or keeps the existing row if onConflict is 'ignore'", async () => {
    await db.insertMany('item', [{ sku: 'a', remaining: 1 }])
    expect(await codeOf(db.insertMany('item', [{ sku: 'a', remaining: 9 }]))).toBe('sql-failed')
    expect(
      await db.insertMany(
        'item',
        [
          { sku: 'a', remaining: 9 },
          { sku: 'b', remaining: 2 },
        ],
        { onConflict: 'ignore' },
      ),
    ).toBe(1)
    expect(items()).toEqual([
      { sku: 'a', remaining: 1 },
      { sku: 'b', remaining: 2 },
    ])
  })
})

describe('updateMany', () => {
  it('sets the non-key columns of the matching rows, and returns their count', async () => {
    await db.insertMany('part', [
      { a: 'x', b: 1 },
      { a: 'x', b: 2 },
      { a: 'y', b: 1 },
    ])
    expect(
      await db.updateMany(
        'part',
        ['a', 'b'],
        [
          { a: 'x', b: 1, n: 5, note: 'five' },
          { b: 1, note: null, a: 'y', n: 6 },
          { a: 'none', b: 1, n: 7, note: '' },
        ],
      ),
    ).toBe(2)
    expect(parts()).toEqual([
      ['x', 1, 5, 'five'],
      ['x', 2, 0, null],
      ['y', 1, 6, null],
    ])
  })

  it('updates every row that matches a partial key', async () => {
    await db.insertMany('part', [
      { a: 'x', b: 1 },
      { a: 'x', b: 2 },
      { a: 'y', b: 1 },
    ])
    expect(await db.updateMany('part', 'a', [{ a: 'x', n: 3 }])).toBe(2)
    expect(parts()).toEqual([
      ['x', 1, 3, null],
      ['x', 2, 3, null],
      ['y', 1, 0, null],
    ])
  })

  it('changes nothing if the input rows contain only key columns', async () => {
    await db.insertMany('item', [{ sku: 'a', remaining: 1 }])
    expect(await db.updateMany('item', 'sku', [{ sku: 'a' }])).toBe(0)
  })

  it('refuses a row that lacks the key column', async () => {
    expect(await codeOf(db.updateMany('item', 'sku', [{ remaining: 1 }]))).toBe('sql-failed')
    expect((await refusal(db.addMany('item', 'sku', [{ remaining: 1 }]))).message).toContain("'sku'")
  })
})

describe('addMany', () => {
  it('adds to the non-key columns, and applies the input rows in order', async () => {
    await db.insertMany('item', [{ sku: 'a', remaining: 10 }])
    expect(
      await db.addMany('item', 'sku', [
        { sku: 'a', remaining: -3 },
        { sku: 'a', remaining: -2 },
        { sku: 'none', remaining: 1 },
      ]),
    ).toBe(2)
    expect(items()).toEqual([{ sku: 'a', remaining: 5 }])
  })

  it('adds exactly to integers above 2^53', async () => {
    await db.insertMany('item', [{ sku: 'a', remaining: 2n ** 60n }])
    await db.addMany('item', 'sku', [
      { sku: 'a', remaining: 1 },
      { sku: 'a', remaining: 2n },
    ])
    expect(await db.selectIn('item', 'sku', ['a'], { columns: ['remaining'] })).toEqual([{ remaining: 2n ** 60n + 3n }])
  })
})

describe('upsertMany', () => {
  it('inserts new rows and updates existing rows', async () => {
    await db.insertMany('item', [{ sku: 'a', remaining: 1 }])
    expect(
      await db.upsertMany('item', 'sku', [
        { sku: 'a', remaining: 5 },
        { sku: 'b', remaining: 6 },
      ]),
    ).toBe(2)
    expect(items()).toEqual([
      { sku: 'a', remaining: 5 },
      { sku: 'b', remaining: 6 },
    ])
  })

  it('increments the columns that are listed in the add option', async () => {
    await db.upsertMany(
      'part',
      ['a', 'b'],
      [
        { a: 'x', b: 1, n: 5, note: 'one' },
        { a: 'x', b: 1, n: 7, note: 'two' },
      ],
      { add: ['n'] },
    )
    expect(parts()).toEqual([['x', 1, 12, 'two']])
  })

  it('does not update an existing row if the input rows contain only key columns', async () => {
    expect(await db.upsertMany('item', 'sku', [{ sku: 'a' }, { sku: 'a' }])).toBe(1)
    expect(items()).toEqual([{ sku: 'a', remaining: null }])
  })
})

describe('selectIn and deleteIn', () => {
  beforeEach(
    async () =>
      void (await db.insertMany('part', [
        { a: 'x', b: 1 },
        { a: 'x', b: 2 },
        { a: 'y', b: 3 },
      ])),
  )

  it('match all rows with the given values, and selectIn returns the requested columns', async () => {
    expect(await db.selectIn('part', 'a', ['x', 'none'], { columns: ['b'] })).toEqual([{ b: 1 }, { b: 2 }])
    expect(await db.selectIn('part', 'a', ['y'])).toEqual([{ a: 'y', b: 3, n: 0, note: null }])
    expect(await db.deleteIn('part', 'a', ['x', 'none'])).toBe(2)
    expect(parts()).toEqual([['y', 3, 0, null]])
  })

  it('count a repeated value once, even if it is passed in different JavaScript types', async () => {
    expect(await db.selectIn('part', 'b', [1, 1, 1n, true])).toHaveLength(1)
    expect(await db.selectIn('part', 'a', ['x', 'y', 'x'])).toHaveLength(3)
    const day = new Date(0)
    await db.insertMany('item', [{ sku: 'a', at: day, picture: new Uint8Array([1, 2]) }])
    expect(await db.selectIn('item', 'at', [day, new Date(0), day.toISOString()])).toHaveLength(1)
    expect(await db.selectIn('item', 'picture', [new Uint8Array([1, 2]), Buffer.from([1, 2])])).toHaveLength(1)
    expect(await db.deleteIn('part', 'b', [1, 1n, true])).toBe(1)
  })

  it('match no row for null, because null is not equal to any value', async () => {
    expect(await db.selectIn('part', 'note', [null])).toEqual([])
    expect(await db.deleteIn('part', 'note', [null])).toBe(0)
  })
})

describe('calls with an empty list', () => {
  it('send no statement and change nothing', async () => {
    const methods = writeHandle(() => Promise.reject(new Error('asked')))
    expect(
      await Promise.all([
        methods.insertMany('item', []),
        methods.updateMany('item', 'sku', []),
        methods.addMany('item', 'sku', []),
        methods.upsertMany('item', 'sku', []),
        methods.deleteIn('item', 'sku', []),
        methods.selectIn('item', 'sku', []),
      ]),
    ).toEqual([0, 0, 0, 0, 0, []])
    expect(await readHandle(() => Promise.reject(new Error('asked'))).selectIn('item', 'sku', [])).toEqual([])
  })
})

describe('rows with inconsistent columns', () => {
  it.each([
    ['one column too few', [{ sku: 'a', remaining: 1 }, { sku: 'b' }]],
    ['one column too many', [{ sku: 'a' }, { sku: 'b', remaining: 1 }]],
    [
      'another column',
      [
        { sku: 'a', remaining: 1 },
        { sku: 'b', price: 1 },
      ],
    ],
    ['an undefined value', [{ sku: 'a', remaining: undefined as never }]],
  ])('are refused: %s', async (_what, rows) => {
    expect(await codeOf(db.insertMany('item', rows as never))).toBe('sql-failed')
    expect(await codeOf(db.upsertMany('item', 'sku', rows as never))).toBe('sql-failed')
    expect(await codeOf(db.updateMany('item', 'sku', rows.map((row) => ({ at: null, ...row })) as never))).toBe('sql-failed')
  })
})

describe('values', () => {
  it('are read back as they were written', async () => {
    const bytes = new Uint8Array([0, 255, 7])
    await db.insertMany('item', [{ sku: 'a', remaining: -5, price: 1.25, picture: bytes, at: 'text 日本 🦜' }])
    expect(await db.selectIn('item', 'sku', ['a'])).toEqual([{ sku: 'a', remaining: -5, price: 1.25, picture: bytes, at: 'text 日本 🦜' }])
  })

  it('are stored as 1 or 0 for a boolean, and as an ISO string for a date', async () => {
    await db.insertMany('item', [{ sku: 'a', remaining: true, price: false, at: new Date(0) }])
    expect(await db.sql`select remaining, price, at from item where remaining = ${true} and at < ${new Date()}`).toEqual([
      { remaining: 1, price: 0, at: '1970-01-01T00:00:00.000Z' },
    ])
  })

  it('above 2^53 are returned as bigints by SELECT and RETURNING, while smaller values in the row stay numbers', async () => {
    const big = 2n ** 62n
    expect(await db.sql`insert into item (sku, remaining, price) values ('a', ${big}, 2.5) returning remaining, price, 7 as small`).toEqual(
      [{ remaining: big, price: 2.5, small: 7 }],
    )
    // The insert ran only once. A second run would have conflicted with the row of the first run.
    expect(file.prepare('select count(*) as n from item').get()).toEqual({ n: 1 })
    expect(await db.sql`select remaining, 7 as small from item`).toEqual([{ remaining: big, small: 7 }])
    expect(await db.sql`with x as (select ${-big} as n) select n, 1 as one from x`).toEqual([{ n: -big, one: 1 }])
    expect(await db.selectIn('item', 'remaining', [big], { columns: ['sku'] })).toEqual([{ sku: 'a' }])
    expect(await db.sql`select 1 as n`).toEqual([{ n: 1 }])
  })

  it('stay numbers as statement parameters even if they are tiny, and integers stay integers', async () => {
    expect(await db.sql`select ${1e-20} as tiny, ${4915112345678} || '' as whole`).toEqual([{ tiny: 1e-20, whole: '4915112345678' }])
  })

  it('of every supported type survive a round trip', async () => {
    const value: fc.Arbitrary<SqlValue> = fc.oneof(
      fc.string({ unit: 'grapheme' }).filter((text) => !text.includes('\0')),
      fc.integer(),
      fc.maxSafeInteger(),
      fc.bigInt({ min: -(2n ** 63n), max: 2n ** 63n - 1n }),
      fc.double({ noNaN: true }).filter((n) => !Number.isInteger(n)),
      fc.uint8Array(),
      fc.constant(null),
    )
    await fc.assert(
      fc.asyncProperty(value, async (input) => {
        const [row] = await db.sql<{ v: SqlValue }>`select ${input} as v`
        const expected =
          typeof input === 'bigint' && input >= BigInt(Number.MIN_SAFE_INTEGER) && input <= BigInt(Number.MAX_SAFE_INTEGER)
            ? Number(input)
            : input
        expect(row?.v).toEqual(expected)
      }),
    )
  })

  it.each([
    ['a bigint that does not fit in 64 bits', 2n ** 63n],
    ['a string with a NUL character, at which SQLite would truncate it', 'a\0b'],
    ['half a surrogate pair, which UTF-8 cannot encode', 'a\ud800'],
    ['an object', { a: 1 }],
    ['a list', [1]],
    ['a function', () => 1],
    ['NaN, which would become null', Number.NaN],
    ['an invalid date', new Date(Number.NaN)],
  ])('that cannot be stored unchanged are refused: %s', async (_what, input) => {
    expect(await codeOf(db.insertMany('item', [{ sku: input as never }]))).toBe('sql-failed')
    expect(await codeOf(db.selectIn('item', 'sku', [input as never]))).toBe('sql-failed')
    expect(await codeOf(db.sql`select ${input as never} as v`)).toBe('sql-failed')
    expect(items()).toEqual([])
  })
})

describe('names', () => {
  const bad = ['item; drop table item', 'item"', "item'", 'main.item', '', '1item', 'it em', 'x'.repeat(129), '*']

  it('of tables are never read as SQL', async () => {
    for (const name of bad) {
      for (const running of [
        db.insertMany(name, [{ sku: 'a' }]),
        db.updateMany(name, 'sku', [{ sku: 'a', remaining: 1 }]),
        db.addMany(name, 'sku', [{ sku: 'a', remaining: 1 }]),
        db.upsertMany(name, 'sku', [{ sku: 'a' }]),
        db.selectIn(name, 'sku', ['a']),
        db.deleteIn(name, 'sku', ['a']),
      ]) {
        expect(await codeOf(running)).toBe('sql-failed')
      }
    }
  })

  it('of columns are never read as SQL', async () => {
    for (const name of bad) {
      for (const running of [
        db.insertMany('item', [{ [name]: 'a' }]),
        db.updateMany('item', 'sku', [{ sku: 'a', [name]: 1 }]),
        db.updateMany('item', name, [{ [name]: 'a', remaining: 1 }]),
        db.upsertMany('item', name, [{ [name]: 'a' }]),
        db.selectIn('item', name, ['a']),
        db.selectIn('item', 'sku', ['a'], { columns: [name] }),
        db.deleteIn('item', name, ['a']),
      ]) {
        expect(await codeOf(running)).toBe('sql-failed')
      }
    }
  })

  it('of columns that do not exist are refused, and are never treated as string literals', async () => {
    await db.insertMany('item', [{ sku: 'a', remaining: 1 }])
    expect(await codeOf(db.deleteIn('item', 'nosuch', ['nosuch']))).toBe('sql-failed')
    expect(await codeOf(db.selectIn('item', 'nosuch', ['nosuch']))).toBe('sql-failed')
    expect(items()).toHaveLength(1)
  })

  it('that are SQL keywords are accepted as identifiers', async () => {
    file.exec('create table "order" ("group" text primary key not null, "select" integer)')
    await db.upsertMany('order', 'group', [{ group: 'a', select: 1 }])
    expect(await db.selectIn('order', 'group', ['a'])).toEqual([{ group: 'a', select: 1 }])
  })

  it("of Headrace's own tables are refused, regardless of case or quoting", async () => {
    for (const running of [
      db.insertMany('headrace_fence', [{ scope: 'x' }]),
      db.deleteIn('Headrace_Fence', 'scope', ['x']),
      db.selectIn('HEADRACE_FENCE', 'scope', ['x']),
      db.sql`delete from headrace_fence`,
      db.sql`update "HeadRace_fence" set scope = 'y'`,
    ]) {
      expect(await codeOf(running)).toBe('statement-refused')
    }
  })
})

describe('a statement', () => {
  it.each([
    'begin',
    'BEGIN IMMEDIATE',
    'commit',
    'end',
    'rollback',
    'savepoint x',
    'release x',
    "attach 'x' as y",
    'detach y',
    'pragma foreign_keys = off',
    'vacuum',
    'create table t (a)',
    'alter table item add column x',
    'drop table item',
    'reindex',
    'analyze',
    '  \n\t commit',
    ';;commit',
    '-- a comment\ncommit',
    '/* a comment */ commit',
    '/* one */ -- two\n /* three */;\n commit',
    '/**/commit',
  ])('that handlers must not run is refused: %j', async (text) => {
    expect(await codeOf(db.sql(Object.assign([text], { raw: [text] })))).toBe('statement-refused')
  })

  it.each([
    ['a second statement', "insert into item (sku) values ('a'); insert into item (sku) values ('b')"],
    ['a second statement after a comment', "insert into item (sku) values ('a'); -- more\n delete from item"],
    ['a second statement that ends the transaction', "insert into item (sku) values ('a'); commit"],
  ])('with %s is refused, and none of it runs', async (_what, text) => {
    expect(await codeOf(db.sql(Object.assign([text], { raw: [text] })))).toBe('statement-refused')
    expect(items()).toEqual([])
  })

  it.each([
    "insert into item (sku) values ('a;b');",
    "insert into item (sku) values ('a;b') ; ; ",
    "insert into item (sku) values ('a;b'); -- done",
    "insert into item (sku) values ('a;b'); /* done */",
    "insert into item (sku) values ('a;b') -- ; delete from item",
  ])('may end with semicolons or a comment: %j', async (text) => {
    await db.sql(Object.assign([text], { raw: [text] }))
    expect(items()).toEqual([{ sku: 'a;b', remaining: null }])
  })

  it('that is invalid or empty fails, and the error for invalid SQL names the statement and the database', async () => {
    const wrong = await refusal(db.sql`selec 1`)
    expect(wrong.code).toBe('sql-failed')
    expect(wrong.message).toContain('selec 1')
    expect(wrong.message).toContain("'shop'")
    for (const empty of ['', '  ', '-- nothing', ';'])
      expect(await codeOf(db.sql(Object.assign([empty], { raw: [empty] })))).toBe('sql-failed')
  })

  it('binds its values as parameters, and never interpolates them into the SQL', async () => {
    const hostile = "x'); drop table item; --"
    await db.sql`insert into item (sku) values (${hostile})`
    expect(items()).toEqual([{ sku: hostile, remaining: null }])
  })

  it('that finds the file locked fails with sql-busy, whichever way it is sent', async () => {
    const other = openDatabase('shop', join(folder, 'shop.sqlite'), { synchronous: 'normal', cacheKiB: 1024 })
    other.exec('begin immediate')
    try {
      file.exec('pragma busy_timeout = 0')
      expect(await codeOf(db.sql`insert into item (sku) values ('a') returning sku`)).toBe('sql-busy')
      expect(await codeOf(db.sql`insert into item (sku) values ('a')`)).toBe('sql-busy')
      expect(await codeOf(db.insertMany('item', [{ sku: 'a' }]))).toBe('sql-busy')
    } finally {
      other.exec('rollback')
      other.close()
    }
  })

  it('still works after a thousand distinct statements have evicted the oldest prepared statements', async () => {
    await db.insertMany('item', [{ sku: 'a', remaining: 1 }])
    for (let shape = 0; shape < 1_000; shape++)
      expect(await db.sql(Object.assign([`select ${shape} as n`], { raw: [''] }))).toEqual([{ n: shape }])
    expect(await db.selectIn('item', 'sku', ['a'], { columns: ['remaining'] })).toEqual([{ remaining: 1 }])
  })
})

it.each([
  ['dates within the same second', [100, 200].map((ms) => new Date(ms)), 'at'],
  ['bytes that are not valid text', [Buffer.of(0xfe), Buffer.of(0xff)], 'picture'],
])('distinguishes composite keys that differ only in %s', async (_, values: SqlValue[], column) => {
  const rows = values.map((value, place) => ({ sku: `s${place}`, remaining: 1, [column]: value }))
  await db.insertMany('item', rows)
  const keys = values.map((value) => [1, value])
  expect(await db.selectIn('item', ['remaining', column], keys)).toHaveLength(2)
})

it.for([0.1 + 0.2 - 0.3, -0.9999999999999999])('stores the near-integer %s as a number in a column without a type', async (v) => {
  file.exec('create table loose (id integer primary key, v)')
  await db.insertMany(
    'loose',
    [v, 0].map((each, id) => ({ id, v: each })),
  )
  await db.updateMany('loose', 'id', [{ id: 1, v }])
  await db.upsertMany('loose', 'id', [{ id: 2, v }])
  const all = [0, 1, 2].map((id) => ({ id, v }))
  expect([await db.selectIn('loose', 'v', [v]), await db.selectIn('loose', 'v', [v, 1])]).toEqual([all, all])
  expect(await db.deleteIn('loose', 'v', [v])).toBe(3)
})

it("returns columns whose names begin like Headrace's aliases", async () => {
  file.exec("create table odd (a, b, headrace_key, last, primary key (a, b)); insert into odd values (1, 2, 'mine', 4)")

  expect(await db.selectIn('odd', ['a', 'b'], [[1, 2]])).toEqual([{ a: 1, b: 2, headrace_key: 'mine', last: 4 }])
  file.exec('create table odder (headrace_places)')
  const rows = [{ headrace_places: 'mine' }]
  expect(await db.insertMany('odder', rows, { returning: ['headrace_places'] })).toEqual(rows)
})
