/**
 * Tests rows with null in their primary key, in a SQLite file other than home. A changeset does not record such rows,
 * so they could not be redone after a crash. A batch that leaves such a row must therefore never be acknowledged.
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import type { Database } from '../../../databases/contract.ts'
import { sqlite } from '../../../databases/sqlite/database.ts'
import type { Home } from '../../contract.ts'
import { recordOf } from '../../../../test/support/home/harness.ts'
import { AppFile } from '../app-file.ts'
import { copyAsIfKilled, newFolder, openOn, rowsIn, tamper } from '../../../../test/support/home/sqlite/homes.ts'
import { NullKeyGuard } from './null-key-guard.ts'

const names = ['left', 'right'] as const
const schema = `
  create table if not exists visit (id text primary key, n integer);
  create table if not exists seat (row text, place integer, n integer, primary key (row, place));
  create table if not exists guest (id text primary key, mail text unique, n integer);
  create table if not exists note (id integer primary key, n integer);
  create table if not exists filled (id text primary key, n integer);
  create trigger if not exists copy after insert on note begin insert into visit values (null, new.n); end;
  create trigger if not exists fill after insert on filled when new.id is null begin
    update filled set id = 'made-' || new.n where rowid = new.rowid;
  end;`
const databases = names.map((name) => sqlite(name, name === 'right' ? { schema } : {}))

const open = (dataDir: string): Promise<Home> => openOn(dataDir, names, { databases })

async function change(home: Home, act: (right: Database) => Promise<unknown>): Promise<void> {
  const batch = await home.begin(names, [])
  try {
    await act(batch.database('right'))
  } catch (error) {
    await batch.abort()
    throw error
  }
  await batch.commit(recordOf({}))
}

/**
 * Simulates a power cut: copies the data directory, deletes the secondary file's WAL, and opens home on the copy.
 * Returns the path of the copy.
 */
async function afterPowerCut(dataDir: string): Promise<string> {
  const copy = copyAsIfKilled(dataDir)
  rmSync(join(copy, 'right.sqlite-wal'))
  await openOn(copy, names, { databases })
  return copy
}

describe('a row with null in its primary key', () => {
  const cases: [string, string, (right: Database) => Promise<unknown>][] = [
    ['an insert', "'visit'.*(id)", (right) => right.insertMany('visit', [{ id: null, n: 1 }])],
    ['an upsert', "'visit'.*(id)", (right) => right.upsertMany('visit', ['id'], [{ id: null, n: 1 }])],
    ['a statement', "'visit'.*(id)", (right) => right.sql`insert into visit (n) values (1)`],
    ['an update', "'visit'.*(id)", (right) => right.sql`update visit set id = null where id = 'there'`],
    ['a trigger', "'visit'.*(id)", (right) => right.insertMany('note', [{ n: 1 }])],
    ['a part of a key', "'seat'.*(row, place)", (right) => right.insertMany('seat', [{ row: 'a', place: null, n: 1 }])],
  ]

  test.for(cases)('is refused with the name of its table, and the batch leaves no changes: %s', async ([, message, act]) => {
    const dataDir = newFolder()
    const home = await open(dataDir)
    await change(home, (right) => right.insertMany('visit', [{ id: 'there', n: 0 }]))
    const refused = { code: 'table-without-key', message: expect.stringMatching(message) }
    await expect(change(home, act)).rejects.toMatchObject(refused)
    const withValidRow = async (right: Database): Promise<void> => {
      await right.insertMany('visit', [{ id: 'beside', n: 5 }])
      await act(right)
    }
    await expect(change(home, withValidRow)).rejects.toMatchObject(refused)
    await change(home, (right) => right.insertMany('visit', [{ id: 'next', n: 1 }]))
    expect(rowsIn(dataDir, 'right', 'select id from visit order by n')).toEqual(['there', 'next'])
  })

  test('may exist temporarily in a batch if a trigger gives it a key, or if it is deleted or replaced', async () => {
    const dataDir = newFolder()
    const home = await open(dataDir)
    await change(home, async (right) => {
      await right.sql`insert into guest values (null, 'ann@a', 1)`
      await right.sql`insert or replace into guest values ('ann', 'ann@a', 2)`
      await right.insertMany('filled', [{ id: null, n: 1 }])
      await right.insertMany('visit', [{ id: null, n: 2 }])
      await right.sql`delete from visit where n = 2`
    })
    const copy = await afterPowerCut(dataDir)
    expect(rowsIn(copy, 'right', 'select id from filled union all select id from guest')).toEqual(['made-1', 'ann'])
  })

  test('that already existed does not make the next start fail after a batch has replaced it', async () => {
    const dataDir = newFolder()
    const home = await open(dataDir)
    tamper(dataDir, 'right', "insert into guest values (null, 'ann@a', 1), (null, 'bob@b', 2); pragma wal_checkpoint(truncate)")
    await change(home, (right) => right.sql`insert or replace into guest values ('ann', 'ann@a', 3)`)
    const copy = await afterPowerCut(dataDir)
    expect(rowsIn(copy, 'right', "select n || ' in row ' || rowid from guest order by n")).toEqual(['2 in row 2', '3 in row 3'])
  })

  test('that another program wrote cannot be changed or deleted, and does not block other rows', async () => {
    const dataDir = newFolder()
    const home = await open(dataDir)
    tamper(dataDir, 'right', 'insert into visit values (null, 1)')
    const refused = { code: 'table-without-key', message: expect.stringContaining("'visit'") }
    await expect(change(home, (right) => right.sql`update visit set n = 2`)).rejects.toMatchObject(refused)
    await expect(change(home, (right) => right.sql`update visit set id = 'late'`)).rejects.toMatchObject(refused)
    await expect(change(home, (right) => right.deleteIn('visit', 'n', [1]))).rejects.toMatchObject(refused)
    await change(home, (right) => right.insertMany('visit', [{ id: 'next', n: 3 }]))
    expect(rowsIn(dataDir, 'right', 'select n from visit order by n')).toEqual([1, 3])
  })
})

test('a table that another program creates, drops or changes while home is open is checked in its current form', async () => {
  const dataDir = newFolder()
  const home = await open(dataDir)
  const insert = (id: string | null): Promise<void> => change(home, (right) => right.sql`insert into later values (${id})`)
  const refused = { code: 'table-without-key', message: expect.stringContaining("'later'") }
  for (const column of ['id', 'name']) {
    tamper(dataDir, 'right', `create table later (${column} text primary key)`)
    // The first batch that sees the new table is rolled back. The next batch must still check that table.
    await expect(insert(null)).rejects.toMatchObject(refused)
    await expect(insert(null)).rejects.toMatchObject(refused)
    await insert('a')
    tamper(dataDir, 'right', 'drop table later')
    await change(home, (right) => right.insertMany('visit', [{ id: column, n: null }]))
  }
  tamper(dataDir, 'right', 'create table later (id text primary key not null)')
  await expect(insert(null)).rejects.toMatchObject({ code: 'sql-failed' })
  await insert('a')
})

describe('the table that tracks rows with null keys', () => {
  async function watched(sql: string): Promise<{ file: AppFile; rows: NullKeyGuard }> {
    const file = new AppFile({ name: 'right', path: join(newFolder(), 'right.sqlite'), schema: null }, { marker: null, reader: null })
    await file.open()
    onTestFinished(() => file.close())
    file.database.exec(`create table visit (id text primary key, n integer unique); ${sql}`)
    const rows = new NullKeyGuard(file)
    rows.watch()
    await file.begin()
    return { file, rows }
  }

  test('drops the entries that a batch has resolved, so that later batches do not check them again', async () => {
    const { file, rows } = await watched('')
    file.database.exec('insert into visit values (null, 1); delete from visit')
    rows.check()
    expect(file.statement('select * from headrace_keyless').all()).toEqual([])
  })
})
