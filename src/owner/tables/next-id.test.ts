/** Tests that `nextId` reserves its ids on SQLite. */
import { copyFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { z } from 'zod'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp, table } from '../../entries/index.ts'
import { keeps, nextIdOn, rejects } from '../../../test/support/owner/tables/next-id-conformance.ts'

nextIdOn('sqlite')

it('shares the counter of AUTOINCREMENT with inserts that have no id', async () => {
  const { handle, runExternal } = await openDatabase('sqlite', 'create table Line (id integer primary key autoincrement, n integer)')
  const lines = table<{ id: number; n: number }>(handle, 'line')
  const shop = await startSteps({ line: lines.key('id'), appended: lines })
  expect(await shop.alone(rejects, ({ appended }) => appended.insert({ n: 0 }), keeps)).toEqual(['id-1', null, 3])
  await runExternal('insert into line (n) values (0)')
  expect(await runExternal('delete from line returning id')).toEqual([{ id: 2 }, { id: 4 }])
  expect(await shop.batch(keeps)).toEqual([5])
})

it("does not upsert over the row of a trigger that takes the upsert's id", async () => {
  const { handle, runExternal } = await openDatabase(
    'sqlite',
    `create table line (id integer primary key, n integer);
      create trigger parent before insert on line when new.n = 1 begin insert into line (n) values (0); end`,
  )
  const shop = await startSteps({ line: table<{ id: number }>(handle, 'line').key('id') })
  expect(await shop.batch(async ({ line }) => line.upsert({ id: await line.nextId(), n: 1 }))).toEqual([null])
  expect(await runExternal('select n from line order by id')).toEqual([{ n: 0 }, { n: 1 }])
})

it.each([0, 3])('keeps the results of changes() and last_insert_rowid() after %i changed rows', async (count) => {
  const schema =
    'create table line (id integer primary key autoincrement, n integer, m integer); create table sale (id integer primary key)'
  const { handle } = await openDatabase('sqlite', schema)
  const shop = await startSteps({ line: table<{ id: number }>(handle, 'line').key('id') })
  const step: Step = async ({ line }, { databases: { database } }) => {
    await database.sql`insert into sale values (40), (41), (42)`
    await database.sql`delete from sale where ${count} > 0`
    const id = await line.nextId()
    return accept(await database.sql`insert into line values (${id}, changes(), last_insert_rowid()) returning n, m`)
  }
  expect(await shop.alone(step)).toEqual([[{ n: count, m: 42 }]])
})

it('inserts into a table with SQL after another program has renamed the column that nextId() has used', async () => {
  const { handle, runExternal } = await openDatabase('sqlite', 'create table line (id integer primary key)')
  const databases = { database: handle }
  const common = { input: z.null(), key: () => 'k', databases }
  const tables = { line: table<{ id: number }>(handle, 'line').key('id') }
  const reserve = command('reserve', { ...common, tables, run: async ({ tables: { line } }) => accept(await line.nextId()) })
  const insert = command('insert', {
    ...common,
    run: async ({ databases: { database } }) => accept(await database.sql`insert into line default values`),
  })
  const app = await startForTest(defineApp({ name: 'ids', commands: [reserve, insert], dataDir: temporaryFolder() }))
  expect((await app.submit(reserve, null)).status).toBe('committed')
  await runExternal('alter table line rename column id to number')
  expect((await app.submit(insert, null)).status).toBe('committed')
})

it('restores the reservations in a file other than home that has lost its last commits', async () => {
  const [dataDir, crashed] = [temporaryFolder(), temporaryFolder()]
  const schema = 'create table if not exists line (id integer primary key not null)'
  const [home, other] = [sqlite('first', { schema }), sqlite('second', { schema })]
  const tables = { first: table(home, 'line'), line: table<{ id: number }>(other, 'line').key('id') }
  const copy = (name: string): void => {
    for (const file of [`${name}.sqlite`, `${name}.sqlite-wal`]) copyFileSync(join(dataDir, file), join(crashed, file))
  }
  const shop = await startSteps(tables, { dataDir, home })
  copy('second')
  expect(await shop.batch(keeps, rejects)).toEqual([1, 'id-2'])
  copy('first')
  expect(await (await startSteps(tables, { dataDir: crashed, home })).batch(keeps)).toEqual([3])
})
