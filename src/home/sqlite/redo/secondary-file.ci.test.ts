/** Tests that redo reproduces a SQLite file other than home: its rows, their rowids, `sqlite_sequence` and its virtual tables. */
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { openToWrite } from '../../../connections/sqlite/file.ts'
import * as fc from 'fast-check'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { repeatCount } from '../../../../test/support/tiers.ts'
import { runSqliteSteps } from '../../../connections/sqlite/migration-steps.ts'
import { AppFile } from '../app-file.ts'
import { newFolder } from '../../../../test/support/home/sqlite/homes.ts'
import { insertMarker } from '../last-batch-marker.ts'
import { SecondaryFile } from './secondary-file.ts'
import { rowidNames } from './replay-table-metadata.ts'
import { secondaryTables } from '../tables.ts'

/** The statements of one command. A command that is rejected, or that has a failing statement, is rolled back. */
type Command = { readonly statements: readonly string[]; readonly isRejected: boolean }

const accepted = (...statements: string[]): Command => ({ statements, isRejected: false })

let files = 0

async function openSide(folder: string, schema: string): Promise<SecondaryFile> {
  const path = join(folder, `${++files}.sqlite`)
  const file = new AppFile({ name: 'side', path, schema: null }, { marker: null, reader: null })
  await file.open()
  try {
    file.database.exec('pragma synchronous = off')
    await file.applySchema(schema)
    await file.write(() => {
      runSqliteSteps(file.database, secondaryTables, path)
      const none = { position: null, openMs: null, open: null, tried: null, queue: null }
      insertMarker(file, { home: 'home', name: 'side', epoch: 1, batch: 1, moved: 0, ...none })
    })
    const side = new SecondaryFile(file)
    side.checkTables()
    return side
  } catch (error) {
    file.close()
    throw error
  }
}

/** Returns the number of rows that each statement changed, or the message of its error. */
function run(database: DatabaseSync, { statements, isRejected }: Command): unknown[] {
  const results: unknown[] = []
  database.exec('savepoint command')
  try {
    for (const statement of statements) results.push(database.prepare(statement).run().changes)
    if (isRejected) database.exec('rollback to command')
  } catch (error) {
    results.push((error as Error).message)
    database.exec('rollback to command')
  }
  database.exec('release command')
  return results
}

/**
 * Returns every stored value with its type, and every rowid. The rowids of shadow tables are left out, because SQLite
 * does not depend on them.
 */
function dump(database: DatabaseSync): Record<string, unknown[]> {
  const all = (sql: string, ...values: string[]) => database.prepare(sql).all(...values)
  const tables = all(`select name, type, wr from pragma_table_list where schema = 'main' and type in ('table', 'shadow')
    and name not in ('sqlite_schema', 'headrace_home')`)
  const contents = tables.map(({ name, type, wr }) => {
    const columns = all('select name from pragma_table_xinfo(?)', String(name)).map((column) => `"${column.name}"`)
    const values = [...(type === 'table' && wr === 0 ? ['oid'] : []), ...columns]
    const expressions = values.map((value) => `quote(${value}) || iif(typeof(${value}) = 'text', hex(${value}), '')`)
    return [name, all(`select ${expressions.join(" || ' ' || ")} as row from "${name}" order by 1`).map(({ row }) => row)]
  })
  const schema = all("select sql from sqlite_master where name <> 'headrace_home' order by type, rowid").map(({ sql }) => sql)
  return { ...Object.fromEntries(contents), schema, integrity: all('pragma integrity_check').map((row) => row.integrity_check) }
}

/**
 * Applies the batches to a plain database and to a secondary file. A second secondary file receives the redo after each
 * batch, and a third receives all the redo at once. All three files must equal the plain database.
 */
async function compare(folder: string, schema: string, batches: readonly (readonly Command[])[]): Promise<void> {
  const plain = openToWrite(':memory:')
  const live = await openSide(folder, schema)
  const redone = await openSide(folder, schema)
  const redoneAtOnce = await openSide(folder, schema)
  const log: { changes: Uint8Array; batch: number }[] = []
  try {
    plain.exec(schema)
    for (const [index, commands] of batches.entries()) {
      plain.exec('begin')
      const results = commands.map((command) => run(plain, command))
      plain.exec('commit')

      await live.begin()
      expect(commands.map((command) => run(live.file.database, command))).toEqual(results)
      const batch = index + 2
      const changes = live.prepare(batch)
      if (changes === null) live.abort()
      else {
        live.file.commit()
        log.push({ changes, batch })
        await redone.redo(log.slice(-1))
      }
      const expected = dump(plain)
      expect(dump(live.file.database)).toEqual(expected)
      expect(dump(redone.file.database)).toEqual(expected)
    }
    await redoneAtOnce.redo(log)
    expect(dump(redoneAtOnce.file.database)).toEqual(dump(plain))
    expect(redoneAtOnce.file.marker?.batch).toBe(live.file.marker?.batch)
  } finally {
    plain.close()
    for (const side of [live, redone, redoneAtOnce]) side.file.close()
  }
}

const searchOver = (table: string): string => `
  create virtual table ${table}_search using fts5(v, content='${table}');
  create trigger ${table}_indexed after insert on ${table} begin insert into ${table}_search (rowid, v) values (new.rowid, new.v); end;`

describe('redo reproduces', () => {
  test.for<[what: string, schema: string, ...batches: Command[][]]>([
    [
      'a swap of unique values',
      "create table guest (id text primary key not null, seat integer unique); insert into guest values ('ann', 1), ('bob', 2)",
      ["3 where id = 'ann'", "1 where id = 'bob'", "2 where id = 'ann'"].map((rest) => accepted(`update guest set seat = ${rest}`)),
    ],
    [
      'a key that changes only its case',
      "create table user (name text primary key collate nocase not null, n); insert into user values ('ann', 1)",
      [accepted("update user set name = 'Ann'")],
      [{ statements: ["update user set name = 'ANN'"], isRejected: true }],
    ],
    [
      'the rowids that an external-content index refers to',
      `create table note (id text primary key not null, v text); ${searchOver('note')}`,
      ['one', 'two', 'three', 'four', 'five'].map((id) => accepted(`insert into note values ('${id}', '${id}')`)),
    ],
    [
      'a row that is replaced by an equal row',
      "create table item (id text primary key not null); insert into item values ('a'), ('b')",
      [accepted("replace into item values ('a')")],
    ],
    [
      'an AUTOINCREMENT number whose row was deleted',
      'create table ticket (id integer primary key autoincrement)',
      [accepted('insert into ticket default values', 'delete from ticket')],
      [accepted('insert into ticket default values')],
    ],
    [
      'an AUTOINCREMENT counter that is lower than an updated id',
      'create table ticket (id integer primary key autoincrement); insert into ticket default values',
      [accepted('update ticket set id = 9')],
    ],
    [
      'an integer in a REAL key that is inserted and deleted',
      'create table level (depth real primary key, n) without rowid',
      [accepted('insert into level values (1, 1), (2, 1)', 'delete from level where depth = 1', 'update level set n = 2')],
    ],
    [
      'a table whose columns hide the names of its rowid',
      'create table odd (_rowid_ text primary key not null, rowid text)',
      ['c', 'a', 'd', 'b'].map((id) => accepted(`insert into odd values ('${id}', 'x')`)),
    ],
    [
      'a file in UTF-16',
      "pragma encoding = 'UTF-16le'; create table word (id text primary key not null, n)",
      ['c', 'äöü', 'd', '😀'].map((id) => accepted(`insert into word values ('${id}', '${id}' || char(0) || 'ab')`)),
    ],
    [
      'a row that is older than a column and a check of its table',
      `create table old (id text primary key not null, n check (n > 0)); pragma ignore_check_constraints = on;
       insert into old values ('a', 0); pragma ignore_check_constraints = off; alter table old add column price real default 1`,
      [accepted('update old set price = 2')],
    ],
  ])('%s', async ([, schema, ...batches]) => {
    await compare(newFolder(), schema, batches)
  })
})

async function sideWith(schema: string): Promise<SecondaryFile> {
  const side = await openSide(newFolder(), schema)
  onTestFinished(() => side.file.close())
  return side
}

async function redoOf(side: SecondaryFile, sql: string): Promise<Uint8Array> {
  await side.begin()
  side.file.database.exec(sql)
  return side.prepare(2) as Uint8Array
}

describe('compatibility with earlier releases', () => {
  const schema = `create table guest (id text primary key not null, seat integer unique); insert into guest values ('ann', 1), ('bob', 2);
    create table ticket (id integer primary key autoincrement)`
  const insert = "insert into guest values ('cat', 7); insert into ticket default values;"
  const rows = (database: DatabaseSync): unknown[] =>
    database
      .prepare('select id || seat as row from guest union all select name || seq from sqlite_sequence order by 1')
      .all()
      .map(({ row }) => row)

  test('a plain changeset, which earlier releases stored as redo, is applied', async () => {
    const earlier = new DatabaseSync(':memory:')
    onTestFinished(() => earlier.close())
    earlier.exec(schema)
    const session = earlier.createSession()
    earlier.exec(`${insert} update guest set seat = seat + 10; update guest set seat = 13 - seat where id <> 'cat'`)
    const side = await sideWith(schema)
    await side.redo([{ changes: session.changeset(), batch: 2 }])
    expect(rows(side.file.database)).toEqual(['ann2', 'bob1', 'cat17', 'ticket1'])
  })
})

describe('redo is refused, and changes nothing, when another program has', () => {
  const schema = "create table guest (id text primary key not null, seat integer unique); insert into guest values ('ann', 1), ('bob', 2)"

  test.for([
    ['changed a row that the batch updates', "update guest set seat = 9 where id = 'ann'"],
    ['deleted a row that the batch deletes', "delete from guest where id = 'bob'"],
    ['taken a unique value of an updated row', "insert into guest values ('dan', 3)"],
    ['taken the key of a new row', "insert into guest values ('cat', 9)"],
    ['dropped the table', 'drop table guest'],
  ] as const)('%s', async ([, foreign]) => {
    const batch = "update guest set seat = 3 where id = 'ann'; delete from guest where id = 'bob'; insert into guest values ('cat', 4)"
    const redo = await redoOf(await sideWith(schema), batch)
    const side = await sideWith(`${schema}; ${foreign}`)
    const before = dump(side.file.database)
    await expect(side.redo([{ changes: redo, batch: 2 }])).rejects.toMatchObject({ code: 'data-diverged' })
    expect(dump(side.file.database)).toEqual(before)
  })
})

test('redo does not reset an AUTOINCREMENT counter that another program has raised since the crash', async () => {
  const schema = ['ticket', 'job'].map((name) => `create table ${name} (id integer primary key autoincrement);`).join('')
  const changes = await redoOf(await sideWith(schema), 'insert into ticket default values')
  const side = await sideWith(`${schema} insert into job values (7); delete from job`)
  await side.redo([{ changes, batch: 2 }])
  expect(side.file.statement('select name, seq from sqlite_sequence order by name').all()).toEqual([
    { name: 'job', seq: 7 },
    { name: 'ticket', seq: 1 },
  ])
})

test('a file records its rowids again after a redo', async () => {
  const schema = 'create table item (id text primary key not null)'
  const [first, second] = [await sideWith(schema), await sideWith(schema)]
  await second.redo([{ changes: await redoOf(first, "insert into item values ('a')"), batch: 2 }])
  first.file.commit()
  await first.redo([{ changes: await redoOf(second, "insert into item (rowid, id) values (7, 'b')"), batch: 3 }])
  expect(dump(first.file.database)).toEqual(dump(second.file.database))
})

describe('a schema or change that redo cannot reproduce is refused with a remedy:', () => {
  const search = 'create virtual table search using fts4(body);'
  const automerge = (segments: number): string => `insert into search (search) values ('automerge=${segments}');`

  test.for([
    ['nocase', 'binary'],
    ['rtrim', 'nocase'],
  ])('a key column with the collation %s in a primary key with the collation %s', async ([column, key]) => {
    const refused = { code: 'database-unfit', message: expect.stringMatching(/'name' of table 'user'.*Use the same collation/) }
    await expect(sideWith(`create table user (name text collate ${column}, primary key (name collate ${key}))`)).rejects.toMatchObject(
      refused,
    )
  })

  test('FTS4 with automerge, at startup and in a batch', async () => {
    const message = expect.stringContaining(automerge(0).slice(0, -1))
    await expect(sideWith(search + automerge(2))).rejects.toMatchObject({ code: 'database-unfit', message })
    const side = await sideWith(search + automerge(2) + automerge(0))
    await expect(redoOf(side, automerge(2))).rejects.toMatchObject({ code: 'statement-refused', message })
  })

  test.for(['name collate rtrim', 'rtrim(name)'])(
    'an update of a table whose index needs a collation or function of another program: %s',
    async (indexed) => {
      const side = await sideWith(`create table item (id integer primary key, name text, n); insert into item values (1, 'a', 0);
      create index by_name on item (${indexed}); create table tag (name text collate rtrim primary key); create table log (id primary key)`)
      const other = new DatabaseSync(side.file.path)
      other.enableDefensive(false)
      other.exec(`pragma writable_schema = on; update sqlite_master set sql = replace(sql, 'rtrim', 'theirs');
      pragma writable_schema = reset; create view changed as select 1`)
      other.close()
      await expect(redoOf(side, 'update item set n = 1')).rejects.toThrow(/table 'item'.*theirs.*Drop the index/)
      side.abort()
      expect(await redoOf(side, 'insert into log values (1)')).not.toBeNull()
    },
  )

  test('a statement that makes FTS3 create a table', async () => {
    const side = await sideWith('create virtual table search using fts3(body)')
    await expect(redoOf(side, automerge(2))).rejects.toMatchObject({ code: 'statement-refused', message: expect.stringContaining('FTS3') })
  })
})

test('redo prepares as many statements for rows of many shapes as for one row', async () => {
  const schema = 'create table wide (id text primary key not null, a, b, c, d)'
  const shapeOf = (n: number): string[] => [0, 2, 4, 6].map((shift) => ['null', '1.5', "'x'", 'char(0)'][(n >> shift) & 3] as string)
  const preparedFor = async (rows: number): Promise<number> => {
    const values = Array.from({ length: rows }, (_, n) => `('${n}', ${shapeOf(n)})`)
    const changes = await redoOf(await sideWith(schema), `insert into wide values ${values}`)
    const side = await sideWith(schema)
    const prepare = vi.fn(side.file.database.prepare.bind(side.file.database))
    Object.defineProperty(side.file.database, 'prepare', { value: prepare })
    await side.redo([{ changes, batch: 2 }])
    return prepare.mock.calls.length
  }
  expect(await preparedFor(256)).toBe(await preparedFor(1))
})

const pick = <T>(...values: T[]): fc.Arbitrary<T> => fc.constantFrom(...values)

/**
 * A small set of SQL values, so that collisions are frequent. Many of the values compare as equal in SQLite without
 * being identical, and the driver cannot bind some of them.
 */
const value = fc.oneof(
  pick('1', '2', '3', "'a'", "'A'", "'b'"),
  pick('1.0', "'1'", "'a '", "''", "'ä'", "x''", "x'01'", '0.1 + 0.2', '1e-300', '9e999', '-0.9999999999999999', '9007199254740993'),
  pick("'a' || char(0) || 'b'", "cast(x'ff' as text)", "printf('%.300c', 'x')", '-9223372036854775808'),
)
const valueOrNull = fc.oneof({ weight: 6, arbitrary: value }, fc.constant('null'))

const keys = [
  'k integer primary key',
  'k integer primary key autoincrement',
  ...['text', 'text collate nocase', 'text collate rtrim', 'int', 'real', 'numeric', ''].map((type) => `k ${type} not null primary key`),
  'k integer not null primary key desc',
  'k text not null, primary key (k collate nocase)',
  'k text collate nocase not null, primary key (w, k)',
]

const table = (name: string): fc.Arbitrary<string> =>
  fc
    .record({
      key: pick(...keys),
      hasRowid: fc.boolean(),
      generated: pick('', '', 'g as (length(v)),', 'g as (length(v)) stored,'),
      unique: pick('', 'unique', 'text collate nocase unique', 'real unique on conflict replace', 'unique on conflict ignore'),
      index: pick('', '', '(lower(v))', "(v) where typeof(u) = 'text'"),
      extras: fc.subarray<'log' | 'child' | 'search' | 'box' | 'words'>(['log', 'child', 'search', 'box', 'words']),
    })
    .map(({ key, hasRowid, generated, unique, index, extras }) => {
      const withoutRowid = !hasRowid && !key.includes('autoincrement')
      const parts = {
        log: `create table ${name}_log (n integer primary key autoincrement, k);
          create trigger ${name}_logged after update on ${name} begin insert into ${name}_log (k) values (old.k); end;`,
        child: key.includes(',')
          ? ''
          : `create table ${name}_child (id text primary key not null, k references ${name} on update cascade on delete cascade);
            create trigger ${name}_born after insert on ${name} begin replace into ${name}_child values (hex(new.k), new.k); end;`,
        search: withoutRowid ? '' : searchOver(name),
        words: `create virtual table ${name}_words using fts4(v);
          create trigger ${name}_worded after update on ${name} begin insert into ${name}_words values (new.v); end;`,
        box: `create virtual table ${name}_box using rtree(id, low, high);
          create trigger ${name}_boxed after delete on ${name} begin insert into ${name}_box (low, high) values (0, 1); end;`,
      }
      return `create table ${name} (${generated} u ${unique}, v, w not null default 0, ${key}) ${withoutRowid ? 'without rowid' : ''};
        ${index && `create unique index ${name}_index on ${name} ${index};`} ${extras.map((extra) => parts[extra]).join('\n')}`
    })

/** Generates the statements of one step. A statement that does not match the table's schema fails in the same way on every file. */
const step = fc
  .record({
    t: pick('one', 'two'),
    or: pick('', '', 'or replace', 'or ignore'),
    column: pick('k', 'u', 'v'),
    a: value,
    b: value,
    c: valueOrNull,
    n: fc.integer({ min: 1, max: 4 }),
  })
  .chain(({ t, or, column, a, b, c, n }) => {
    const row = (place: number): string => `(k, w) in (select k, w from ${t} order by k, w limit 1 offset ${place})`
    const insert = [`insert ${or} into ${t} (k, u, v) values (${a}, ${b}, ${c})`]
    return pick(
      insert,
      insert,
      insert,
      [`insert ${or} into ${t} (u, v) values (${a}, ${c})`],
      [`insert ${or} into ${t} (rowid, k, u) values (${n}, ${a}, ${c})`],
      [`insert into ${t} (k, u) values (${a}, ${b}) on conflict do update set k = excluded.k, v = ${c}`],
      [`replace into ${t} (k, u, v, w) select k, u, v, w from ${t} where ${row(n % 2)}`],
      [`update ${or} ${t} set ${column} = ${a} where ${row(n % 2)}`],
      [`update ${or} ${t} set ${column} = upper(${column})`],
      [`update ${or} ${t} set ${rowidNames[n % 3]} = ${n} where ${row(0)}`],
      ['null', a, b].map((u, place) => `update ${t} set u = ${u} where ${row(place % 2)}`),
      [`delete from ${t} where ${row(n % 2)}`],
      [`delete from ${t}`],
      [n === 1 ? `delete from sqlite_sequence where name = '${t}'` : `update sqlite_sequence set seq = ${n}`],
      [`insert into ${t}_search (${t}_search) values ('${n % 2 === 0 ? 'rebuild' : 'optimize'}')`],
    )
  })

const command = fc.record({
  statements: fc.array(step, { minLength: 1, maxLength: 2 }).map((steps) => steps.flat()),
  isRejected: pick(false, false, false, true),
})

test('redo reproduces a file of any schema after any batches', async () => {
  const folder = newFolder()
  const batches = fc.array(fc.array(command, { minLength: 1, maxLength: 12, size: 'max' }), { minLength: 1, maxLength: 4 })
  await fc.assert(
    fc.asyncProperty(table('one'), table('two'), batches, (one, two, all) => compare(folder, one + two, all)),
    { numRuns: repeatCount({ some: 30, all: 50 }) },
  )
})
