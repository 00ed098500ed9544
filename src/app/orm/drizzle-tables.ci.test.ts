/** Writes rows with `tableOf` and with Drizzle's own driver into one table, and reads them with both. */
import { eq, getTableColumns, sql } from 'drizzle-orm'
import * as my from 'drizzle-orm/mysql-core'
import { drizzle as onMysql } from 'drizzle-orm/mysql2'
import { drizzle as onPostgres } from 'drizzle-orm/node-postgres'
import * as pg from 'drizzle-orm/pg-core'
import * as lite from 'drizzle-orm/sqlite-core'
import Libsql from 'libsql'
import mysql2 from 'mysql2/promise'
import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import { afterTest, collectEvents } from '../../../test/support/apps.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import type { OrmEngine } from '../../databases/orm-contract.ts'
import { tableOf } from '../../entries/drizzle.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, query } from '../../entries/index.ts'
import { conversionOf } from './drizzle-values.ts'
import { ordinary, type Samples, unusual } from '../../../test/support/orm/drizzle-columns.ts'
import { onSqlite } from '../../../test/support/orm/drizzle-on-sqlite.ts'
import { ormEngines, type Untyped } from '../../../test/support/orm/shop.ts'

const cores: Record<OrmEngine, { table: Untyped; int: Untyped; text: Untyped }> = {
  postgres: { table: pg.pgTable, int: pg.integer, text: pg.text },
  mysql: { table: my.mysqlTable, int: my.int, text: () => my.varchar({ length: 36 }) },
  sqlite: { table: lite.sqliteTable, int: lite.integer, text: lite.text },
}

/** Opens a database, and connects Drizzle to it. On PostgreSQL, Drizzle's session is not in UTC. */
async function open(engine: OrmEngine, schema: string) {
  let url = ''
  const database = await openDatabase(engine === 'mysql' ? 'mariadb' : engine, schema, 'shop', async (given) => {
    url = given
    return given
  })
  const connect = (): Untyped => {
    if (engine === 'sqlite') {
      const file = new Libsql(String(database.handle.options['file']))
      afterTest(() => void file.close())
      return onSqlite(file, { schema: {}, relations: {} })
    }
    const own =
      engine === 'mysql'
        ? onMysql({ client: mysql2.createPool({ uri: url, supportBigNumbers: true }) })
        : onPostgres({ connection: { connectionString: url, options: '-c timezone=Asia/Shanghai' } })
    afterTest(() => own.$client.end())
    return own
  }
  return { ...database, connect }
}

function createSql(engine: OrmEngine, name: string, table: Untyped): string {
  const quote = engine === 'mysql' ? '`' : '"'
  const columns = Object.values<Untyped>(getTableColumns(table)).map((column) => {
    const type = column.getSQLType() + ('codec' in column ? '[]'.repeat(column.dimensions ?? 0) : '')
    return `${quote}${column.name}${quote} ${type}${column.primary ? ' primary key not null' : ''}`
  })
  return `create table ${name} (${columns.join(', ')}, undeclared integer default 1)`
}

const mapValues = (samples: Samples, at: 0 | 1) => Object.fromEntries(Object.entries(samples).map(([name, pair]) => [name, pair[at]]))

/** Drizzle shows this text in the time zone of its session. */
const comparable = ({ id: _, serial: __, zonedText, ...row }: Untyped) => ({
  ...row,
  zonedText: zonedText && [new Date(zonedText), /\.\d+/.exec(zonedText)?.[0]],
})

for (const { engine, title, isMissing } of ormEngines) {
  describe.skipIf(isMissing)(`tableOf on ${title}`, () => {
    const { table, int, text } = cores[engine]

    it('reads and writes every type as Drizzle does, and predicts the ordinary types', async () => {
      vi.stubEnv('TZ', 'America/St_Johns')
      afterTest(() => void vi.unstubAllEnvs())
      const samples = { ...ordinary[engine]?.(), ...unusual[engine]?.() }
      const values = mapValues(samples, 1)
      const kinds = table('kinds', { id: int().primaryKey(), ...mapValues(samples, 0) })
      const enumSql = engine === 'postgres' ? "create type mood as enum ('sad', 'so so');" : ''
      const { handle, connect, runExternal } = await open(engine, enumSql + createSql(engine, 'kinds', kinds))
      const tables = { kinds: tableOf(handle, kinds) as Untyped }
      const seen: Untyped[] = []
      const get = query('get', {
        input: z.int(),
        tables,
        load: async (id, { kinds }: Untyped) => seen.push(await kinds.get(id)),
      })
      const shop = await startSteps(tables, { queries: [get] } as never)
      const own = connect()
      const select = async (id: number) => (await own.select().from(kinds).where(eq(kinds.id, id)))[0]
      await own.insert(kinds).values([{ id: 1, ...values }, { id: 9 }])
      const expected = comparable(await select(1))

      const events = collectEvents('headrace:costs')
      const predictable = Object.keys(ordinary[engine]?.() ?? {})
      let predicted: unknown[] = []
      const insert: Step = ({ kinds }) => kinds.insert({ id: 10, ...mapValues(ordinary[engine]?.() ?? {}, 1) })
      const readPredicted: Step = async ({ kinds }) => {
        const row = await kinds.get(10)
        predicted = predictable.map((name) => row[name])
      }
      expect(await shop.batch(insert, readPredicted)).toEqual([null, null])
      expect(events.flatMap(({ costs }) => costs.map(({ fallbacks }) => fallbacks))).toEqual([[]])
      const copy: Step = async ({ kinds }) => {
        const [row, empty] = await Promise.all([kinds.get(1), kinds.get(9)])
        kinds.insert({ ...values, id: 2 })
        kinds.insert({ ...row, id: 3, ...(engine === 'mysql' && { serial: null }) })
        seen.splice(0, 2, row, empty)
      }
      expect(await shop.batch(copy)).toEqual([null])
      await shop.app.query(get as never, 2 as never)

      const [read, empty, queried] = seen
      expect(empty).toStrictEqual(await select(9))
      for (const row of [read, queried, await select(2), await select(3)]) expect(comparable(row)).toStrictEqual(expected)
      expect(predicted).toStrictEqual(predictable.map((name) => read[name]))
      const stored = (await runExternal('select * from kinds where id < 9 order by id')).map(({ id: _, serial: __, ...row }) => row)
      expect(stored).toEqual([stored[0], stored[0], stored[0]])
    })

    it('applies $defaultFn and $onUpdate as Drizzle does', async () => {
      let [made, touched] = [0, 0]
      const note = table('note', {
        id: text()
          .primaryKey()
          .$defaultFn(() => `id${++made}`),
        likes: int().$defaultFn(() => 0),
        version: int().$onUpdate(() => ++touched),
        ...(engine === 'sqlite' && {
          sent: int().default(0),
          both: int()
            .default(1)
            .$defaultFn(() => 2),
        }),
      })
      const { handle, connect } = await open(engine, createSql(engine, 'note', note))
      const shop = await startSteps({ note: tableOf(handle, note) as Untyped })
      const own = connect()
      const upsert = (row: object, set: object) => {
        const insert = own.insert(note).values(row)
        return engine === 'mysql' ? insert.onDuplicateKeyUpdate({ set }) : insert.onConflictDoUpdate({ target: note.id, set })
      }
      const update = (set: object) => own.update(note).set(set).where(eq(note.id, 'id1'))
      const writes: [Step, () => unknown][] = [
        [({ note }) => note.insert({}), () => own.insert(note).values({})],
        [({ note }) => note.update('id1', { likes: 3 }), () => update({ likes: 3 })],
        [({ note }) => note.add('id1', { likes: 1 }), () => update({ likes: sql`likes + 1` })],
        [({ note }) => note.update('id1', { version: 50 }), () => update({ version: 50 })],
        [({ note }) => note.upsert({ id: 'id1' }), () => upsert({ id: 'id1' }, { id: 'id1' })],
        [({ note }) => note.upsert({ id: 'new' }), () => upsert({ id: 'new' }, { id: 'new' })],
        [({ note }) => note.insert({ likes: null }), () => own.insert(note).values({ likes: null })],
      ]
      /** Drizzle may call `$onUpdate` more often than it needs to, so only the direction of `version` is compared. */
      const history = async (write: (pair: (typeof writes)[number]) => unknown) => {
        const states: unknown[] = []
        made = 0
        for (const [index, pair] of writes.entries()) {
          touched = 100 * (index + 1)
          await write(pair)
          const rows = await own.select().from(note).orderBy(note.id)
          states.push(rows.map((row: Untyped) => ({ ...row, version: Math.floor(row.version / 100) })))
        }
        await own.delete(note)
        return states
      }
      expect(await history(([step]) => shop.batch(step))).toEqual(await history(([, withDrizzle]) => withDrizzle()))
    })

    it('computes an sql default that reads the clock, and refuses any other by name', async () => {
      const time = { postgres: () => pg.timestamp({ mode: 'string' }), mysql: () => my.timestamp(), sqlite: () => lite.text() }[engine]
      const page = table('page', {
        id: int().primaryKey(),
        editedAt: time().$onUpdate(() => sql`CURRENT_TIMESTAMP`),
        edits: int()
          .$defaultFn(() => 0)
          .$onUpdate(() => sql`edits + 1`),
      })
      const { handle } = await open(engine, createSql(engine, 'page', page))
      const shop = await startSteps({ page: tableOf(handle, page) as Untyped })
      const [, editedAt, refusal] = await shop.batch(
        ({ page }) => page.insert({ id: 1 }),
        async ({ page }) => accept((await page.get(1)).editedAt),
        ({ page }) => page.update(1, { editedAt: null }),
      )
      expect(Math.abs(Date.parse(String(editedAt).replace(/ (.*)/, 'T$1Z')) - Date.now())).toBeLessThan(60_000)
      expect(refusal).toMatch(/^table-misused: .*update\(\) on the table 'page' cannot compute the value of 'edits'.*Pass a value/)
    })
  })
}

describe.skipIf(ormEngines[1]?.isMissing)('tableOf', () => {
  it('takes the schema, the casing, a composite key, a random uuid and a view from Drizzle', async () => {
    const sale = pg.pgSchema('sale')
    const lot = sale.table('lot', {
      lotId: pg.uuid().primaryKey().defaultRandom(),
      shortURL: pg.text().unique(),
      closesAt: pg.timestamp('ends', { withTimezone: true, mode: 'string' }),
      updatedAt: pg
        .timestamp()
        .defaultNow()
        .$onUpdate(() => new Date()),
    })
    const watch = sale.table('watch', { who: pg.text(), lotNumber: pg.bigint({ mode: 'bigint' }) }, (columns) => [
      pg.primaryKey({ columns: [columns.lotNumber, columns.who] }),
    ])
    const view = sale.view('open').as((builder) => builder.select({ shortURL: lot.shortURL, closes: lot.closesAt }).from(lot))
    const log = pg.pgTable('log', { id: pg.bigserial({ mode: 'bigint' }).primaryKey(), line: pg.text(), token: pg.uuid().defaultRandom() })
    const { handle, runExternal } = await open(
      'postgres',
      `create schema sale;
      create table sale.lot (lot_id uuid primary key, short_url text unique, ends timestamptz, updated_at timestamp default now());
      create table sale.watch (who text, lot_number bigint, primary key (lot_number, who));
      create table log (id bigserial primary key, line text, token uuid unique);
      create view sale.open as select short_url, ends from sale.lot`,
    )
    const options = { casing: 'snake_case' } as const
    const shop = await startSteps({
      lot: tableOf(handle, lot, options),
      byUrl: tableOf(handle, lot, { ...options, readOnly: true }).key('shortURL'),
      watch: tableOf(handle, watch, options),
      open: tableOf(handle, view, options).key('shortURL'),
      log: tableOf(handle, log),
      lines: tableOf(handle, log, { key: false }),
      byToken: tableOf(handle, log).key('token'),
    })
    expect(
      await shop.batch(
        ({ lot }) => lot.insert({ shortURL: 'a' }),
        async ({ lot, byUrl }) => lot.upsert({ lotId: (await byUrl.get('a')).lotId, closesAt: '2026-01-01 08:00+08' }),
        async ({ byUrl }) => accept({ ...(await byUrl.get('a')), lotId: null, updatedAt: null }),
        ({ lot }) => lot.insert({ closesAt: '2026-01-01 08:00' }),
        ({ watch }) => watch.insert({ who: 'ann', lotNumber: 1n }),
        async ({ watch }) => accept(typeof (await watch.get({ who: 'ann', lotNumber: 1n })).lotNumber),
        async ({ log }) => accept(typeof (await log.nextId())),
        ({ lines }) => lines.insert({ line: 'a' }),
      ),
    ).toEqual([
      null,
      null,
      { lotId: null, shortURL: 'a', closesAt: '2026-01-01 00:00:00+00', updatedAt: null },
      expect.stringMatching(/'closesAt': .* has no time zone/),
      null,
      'bigint',
      'bigint',
      null,
    ])
    expect(await shop.batch(async ({ open }) => accept(await open.get('a')))).toEqual([{ shortURL: 'a', closes: '2026-01-01 00:00:00+00' }])
    expect(await runExternal('select line from log')).toEqual([{ line: 'a' }])
    expect(await shop.batch(({ byToken }) => byToken.insert({ line: 'b' }))).toEqual([null])
  })
})

describe('a declaration', () => {
  const shop = sqlite('shop')

  it("is refused for another engine's table, and for an unknown option", () => {
    expect(() => tableOf(shop, pg.pgTable('a', { id: pg.integer() }))).toThrow(/must be a table that sqliteTable\(\) declares/)
    expect(() => tableOf(shop, undefined as never)).toThrow(/must be a table/)
    expect(() => tableOf(shop, lite.sqliteTable('a', { id: lite.integer() }), { readonly: true } as never)).toThrow(/readOnly/)
  })

  it('has no key if its types would take another column for the key', () => {
    const item = lite.sqliteTable('item', { sku: lite.text(), id: lite.text() }, ({ sku }) => [lite.primaryKey({ columns: [sku] })])
    expect(tableOf(shop, item).keyColumns).toEqual([])
    expect(tableOf(shop, item).key('sku').keyColumns).toEqual(['sku'])
  })

  it("converts the types of PostgreSQL's extensions", () => {
    const { vector, place, xy } = pg.pgTable('a', {
      vector: pg.vector({ dimensions: 2 }),
      place: pg.geometry(),
      xy: pg.geometry({ mode: 'xy' }),
    })
    const [ofVector, ofPlace, ofXy] = [vector, place, xy].map((column) => conversionOf('postgres', column as never))
    expect([ofVector?.toDatabase([1, 2.5]), ofVector?.fromDatabase('[1,2.5]')]).toEqual(['[1,2.5]', [1, 2.5]])
    expect(ofPlace?.toDatabase([1, 2])).toBe('point(1 2)')
    expect(ofPlace?.fromDatabase('0101000000000000000000F03F0000000000000040')).toEqual([1, 2])
    expect(ofXy?.fromDatabase('0101000020E6100000000000000000F03F0000000000000040')).toEqual({ x: 1, y: 2 })
  })
})
