/**
 * Tests the migration steps of a user's schema. Each step must be applied once and atomically. A step that was changed
 * after a file applied it must be refused.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { commitOf } from '../../../test/support/home/harness.ts'
import { bytesIn, copyAsIfKilled, newFolder, openOn, put, rowsIn, tamper } from '../../../test/support/home/sqlite/homes.ts'
import type { Home } from '../../home/contract.ts'
import { sqlite } from './database.ts'

const first = `create table item (id text primary key not null, n bigint not null, note text);
  create table part (id text primary key not null, item text not null references item (id) on delete cascade)`
const second = 'alter table item add column price integer not null default 7'
/** A migration step that rebuilds a table, as the SQLite documentation recommends for changes that `alter table` cannot make. */
const third = `create table item_new (id text primary key not null, n integer not null, note text, price integer not null);
  insert into item_new select * from item; drop table item; alter table item_new rename to item`

const open = (dataDir: string, steps: readonly string[], names: readonly string[] = ['left', 'right']): Promise<Home> =>
  openOn(dataDir, names, { databases: names.map((name) => sqlite(name, { schema: steps })) })

const stepsIn = (dataDir: string, name: string): unknown[] => rowsIn(dataDir, name, 'select step from headrace_schema order by step')

describe('the migration steps of a schema', () => {
  test('are applied once each, in home and in the other files, and preserve rows that refer to a rebuilt table', async () => {
    const dataDir = newFolder()
    const home = await open(dataDir, [first])
    await put(home, ['left', 'right'], 1)
    const batch = await home.begin(['left', 'right'], [])
    for (const name of ['left', 'right']) await batch.database(name).insertMany('part', [{ id: 'p', item: 'id-1' }])
    await batch.commit({ position: 1, outcomes: [], done: [], parked: [], blocked: [], dead: [], events: [], stale: [] })
    await home.close()
    for (const steps of [
      [first, second],
      [first, second, third],
      [first, second, third],
    ])
      await (await open(dataDir, steps)).close()
    for (const name of ['left', 'right']) {
      expect(stepsIn(dataDir, name)).toEqual([1, 2, 3])
      expect(rowsIn(dataDir, name, 'select price from item')).toEqual([7])
      expect(rowsIn(dataDir, name, 'select id from part')).toEqual(['p'])
    }
  })

  test('run after the redo of batches that a file lost in a crash, because those batches used the old tables', async () => {
    const dataDir = newFolder()
    const home = await open(dataDir, [first, second])
    await put(home, ['left', 'right'], 1)
    const log = readFileSync(join(dataDir, 'right.sqlite-wal'))
    await put(home, ['left', 'right'], 2)
    const crashed = copyAsIfKilled(dataDir)
    writeFileSync(join(crashed, 'right.sqlite-wal'), log)
    expect((await open(crashed, [first, second, 'alter table item drop column note'])).redone).toBe(1)
    expect(rowsIn(crashed, 'right')).toEqual(['id-1', 'id-2'])
  })

  test.for([
    ['that fails', 'insert into item (id, n) values (1, 1); select missing', /no such column/],
    ['that commits midway', 'create table more (id text primary key); commit; begin', /leave BEGIN and COMMIT out/],
    ['that leaves rows with dangling references', "insert into part values ('x', 'nowhere')", /Step 2 .*'part'/],
  ] as const)('roll back a step %s, and resume at that step once it is corrected', async ([, bad, expectedMessage]) => {
    const dataDir = newFolder()
    await expect(open(dataDir, [first, bad], ['left'])).rejects.toMatchObject({
      code: 'sql-failed',
      message: expect.stringMatching(expectedMessage),
    })
    expect(stepsIn(dataDir, 'left')).toEqual([1])
    expect(rowsIn(dataDir, 'left', "select name from sqlite_master where name = 'more'")).toEqual([])
    expect(rowsIn(dataDir, 'left', 'select id from item union select id from part')).toEqual([])
    await open(dataDir, [first, second], ['left'])
    expect(stepsIn(dataDir, 'left')).toEqual([1, 2])
  })

  test('are rolled back if their step number cannot be recorded, and are applied in full at the next start', async () => {
    const dataDir = newFolder()
    await (await open(dataDir, [first], ['left'])).close()
    tamper(dataDir, 'left', "create trigger ends before insert on headrace_schema begin select raise(abort, 'the process ends'); end")
    await expect(open(dataDir, [first, second], ['left'])).rejects.toMatchObject({ message: expect.stringContaining('the process ends') })
    tamper(dataDir, 'left', 'drop trigger ends')
    await open(dataDir, [first, second], ['left'])
    expect(stepsIn(dataDir, 'left')).toEqual([1, 2])
  })

  test.for([
    ['a step was changed after it was applied', [first, `${second} check (price > 0)`], /Step 2 .* was changed/],
    ['a newer version of the app has applied more steps to the file', [first], /2 migration steps .* defines 1/],
  ] as const)('are refused when %s, and no file is changed', async ([, steps, expectedMessage]) => {
    const dataDir = newFolder()
    const home = await open(dataDir, [first, second])
    await commitOf(home, { position: 1 })
    await home.close()
    const before = bytesIn(dataDir)
    await expect(open(dataDir, steps)).rejects.toMatchObject({ code: 'schema-differs', message: expect.stringMatching(expectedMessage) })
    expect(bytesIn(dataDir)).toEqual(before)
    // A change of whitespace, for example by a code formatter, does not count as a changed step.
    await open(dataDir, [first.replaceAll(/\s+/g, '\n  '), second])
  })

  test('are applied once when several participants open the same file concurrently', async () => {
    const dataDir = newFolder()
    const handle = sqlite('shared', { file: join(dataDir, 'shared.sqlite'), schema: [first, second] })
    const opened = await Promise.all([handle.connect(), handle.connect(), handle.connect()])
    expect(stepsIn(dataDir, 'shared')).toEqual([1, 2])
    for (const participant of opened) await participant.close()
  })

  test('must be non-empty strings', () => {
    for (const schema of [[''], [1], 7]) expect(() => sqlite('x', { schema } as never)).toThrow(/must be a string, or a list of strings/)
  })
})
