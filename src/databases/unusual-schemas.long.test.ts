/** Tests column types and server settings that have caused bugs in other drivers and ORMs. */
import { spawnSync } from 'node:child_process'
import { chmodSync, existsSync } from 'node:fs'
import { join } from 'node:path'
import mysql2 from 'mysql2/promise'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { z } from 'zod'
import { temporaryFolder } from '../../test/support/apps.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { startMariadb } from '../tools/dev-servers/mariadb.ts'
import { startPostgres } from '../tools/dev-servers/postgres.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { mysql } from '../entries/mysql.ts'
import { postgres } from '../entries/postgres.ts'
import { sqlite } from '../entries/sqlite.ts'
import { accept, command, type DatabaseHandle, defineApp, table } from '../entries/index.ts'
import { createTestApp, type TestAppOptions } from '../tools/testing/test-app.ts'

const skipped = (reason: string | null): string => (reason === null ? '' : ` (skipped: ${reason})`)

/** Starts an app on the table `item`. Its command upserts the given row, if there is one, and returns the row with the given id. */
async function openItems(handle: DatabaseHandle, servers: TestAppOptions['servers'] = {}) {
  const put = command('item.put', {
    input: z.object({ id: z.number(), set: z.record(z.string(), z.union([z.string(), z.number()])).optional() }),
    key: ({ id }) => String(id),
    tables: { items: table(handle, 'item').key('id') },
    async run({ input: { id, set }, tables: { items } }) {
      if (set !== undefined) items.upsert({ id, ...set })
      return accept({ ...(await items.get(id)) })
    },
  })
  const app = await createTestApp(defineApp({ name: 'items', commands: [put] }), { servers })
  onTestFinished(() => app.stop())
  return { database: app.database(handle), put: (id: number, set?: Record<string, string | number>) => app.submit(put, { id, set }) }
}

describe.skipIf(serverMissing('mariadb') !== null)(`MariaDB${skipped(serverMissing('mariadb'))}`, () => {
  async function serverWith(setting: string): Promise<string> {
    const server = await startMariadb()
    onTestFinished(() => server.stop())
    const admin = await mysql2.createConnection(server.url)
    await admin.query(`set global ${setting}`)
    await admin.end()
    return server.url
  }

  test('a table command reads a row that has spatial columns', async () => {
    const schema = 'create table item (id int primary key, place point, route linestring, name text)'
    const { database, put } = await openItems(mysql('shop', { schema }), { mysql: await newDatabase('mariadb') })
    await database.sql`insert into item values (1, point(1, 2), linestring(point(0, 0), point(3, 4)), 'a')`
    const route = [
      { x: 0, y: 0 },
      { x: 3, y: 4 },
    ]
    expect(await put(1, { name: 'b' })).toMatchObject({ result: { id: 1, place: { x: 1, y: 2 }, route, name: 'b' } })
  })

  test('the id 0 is stored as it is if the server has NO_AUTO_VALUE_ON_ZERO', async () => {
    const url = await serverWith("sql_mode = 'NO_AUTO_VALUE_ON_ZERO'")
    const schema = 'create table item (id int auto_increment primary key, name text)'
    const { database, put } = await openItems(mysql('shop', { schema }), { mysql: url })
    const guest = [{ id: 0, name: 'guest' }]
    expect(await database.insertMany('item', [{ name: 'ann' }], { returning: ['id'] })).toEqual([{ id: 1 }])
    expect(await database.insertMany('item', guest, { onConflict: 'ignore', returning: ['id'] })).toEqual([{ id: 0 }])
    expect(await database.insertMany('item', guest, { onConflict: 'ignore' })).toBe(0)
    expect(await database.upsertMany('item', 'id', guest, { returning: ['id'] })).toEqual([{ id: 0 }])
    expect(await put(0, { name: 'nobody' })).toMatchObject({ result: { id: 0, name: 'nobody' } })
    expect(await database.sql`select id from item order by id`).toEqual([{ id: 0 }, { id: 1 }])
  })

  test('commands commit although their batch exceeds the max_join_size of the server', async () => {
    const url = await serverWith('max_join_size = 500')
    const { database, put } = await openItems(mysql('shop', { schema: 'create table item (id int primary key, n int)' }), { mysql: url })
    const ids = Array.from({ length: 800 }, (_, id) => id)
    await database.insertMany(
      'item',
      Array.from({ length: 10_000 }, (_, id) => ({ id, n: 0 })),
    )
    await expect(database.selectIn('item', 'id', ids)).rejects.toThrow('MAX_JOIN_SIZE')
    expect(await Promise.all(ids.map((id) => put(id, { n: 1 })))).toMatchObject(ids.map((id) => ({ result: { id, n: 1 } })))
  })

  test('a zero date is read as text, and can be written back', async () => {
    const schema =
      "set sql_mode = ''; create table item (id int primary key, at datetime not null default '0000-00-00 00:00:00', name text)"
    const { database, put } = await openItems(mysql('shop', { schema }), { mysql: await newDatabase('mariadb') })
    await database.sql`insert into item values (1, default, 'a'), (2, '2020-05-00 00:00:00', 'b'), (3, '2020-05-01 10:00:00', 'c')`
    const rows = await database.sql`select id, at from item order by id`
    expect(rows.map(({ at }) => at)).toEqual(['0000-00-00 00:00:00', '2020-05-00 00:00:00', new Date('2020-05-01T10:00:00Z')])
    expect(await database.updateMany('item', 'id', rows)).toBe(3)
    expect(await put(1, { name: 'd' })).toMatchObject({ result: { at: '0000-00-00 00:00:00', name: 'd' } })
  })
})

const localeMissing =
  serverMissing('postgres') ?? (existsSync('/usr/share/i18n/locales/de_DE') ? null : 'the package locales is not installed')

test.skipIf(localeMissing !== null)(
  `PostgreSQL: a number keeps its value in a money column whose locale has a decimal comma${skipped(localeMissing)}`,
  async () => {
    const locales = temporaryFolder()
    // The server may run under another account.
    chmodSync(locales, 0o755)
    expect(spawnSync('localedef', ['-i', 'de_DE', '-f', 'UTF-8', join(locales, 'de_DE.UTF-8')]).status).toBe(0)
    vi.stubEnv('LOCPATH', locales)
    const server = await startPostgres({ args: ['-c', 'lc_monetary=de_DE.UTF-8'] }).finally(() => vi.unstubAllEnvs())
    onTestFinished(() => server.stop())
    const schema = 'create table item (id int primary key, price money, weight numeric)'
    const { database, put } = await openItems(postgres('shop', { schema }), { postgres: server.url })
    await database.insertMany('item', [
      { id: 1, price: 12.5, weight: 1.5 },
      { id: 2, price: '1.234,56 €', weight: null },
    ])
    await database.addMany('item', 'id', [{ id: 2, price: -0.06 }])
    expect(await database.sql`select price::numeric, weight from item order by id`).toEqual([
      { price: '12.50', weight: '1.5' },
      { price: '1234.50', weight: null },
    ])
    expect(await database.selectIn('item', 'price', [12.5, 1234.5], { columns: ['id'] })).toEqual([{ id: 1 }, { id: 2 }])
    expect(await put(3, { price: 0.99 })).toMatchObject({ result: { price: '0,99 €' } })
  },
)

test('SQLite: returning names ON CONFLICT IGNORE as a cause of a missing row', async () => {
  const schema = 'create table item (id integer primary key, name text unique on conflict ignore)'
  const { database } = await openItems(sqlite('shop', { schema }))
  const rows = [1, 2].map((id) => ({ id, name: 'same' }))
  await expect(database.insertMany('item', rows, { returning: ['id'] })).rejects.toThrow('ON CONFLICT IGNORE')
  expect(await database.insertMany('item', rows, { onConflict: 'ignore', returning: ['id'] })).toEqual([{ id: 1 }, null])
})
