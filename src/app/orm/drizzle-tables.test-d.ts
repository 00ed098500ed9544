/** Type tests for `tableOf`, with Drizzle 0.45 and 1.0. */
import * as pg from 'drizzle-orm/pg-core'
import * as pg1 from 'drizzle-orm-1/pg-core'
import * as lite1 from 'drizzle-orm-1/sqlite-core'
import { describe, expectTypeOf, it } from 'vitest'
import { z } from 'zod'
import { tableOf } from '../../entries/drizzle.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, query } from '../../entries/index.ts'

const db = sqlite('db')
const common = { input: z.object({}), key: () => 'a' }

describe('tableOf', () => {
  it('has the rows and the key of a table of Drizzle 0.45', () => {
    const lot = pg.pgTable('lot', {
      lotId: pg.uuid().primaryKey().defaultRandom(),
      code: pg.integer().notNull().unique(),
      meta: pg.jsonb().$type<{ tags: string[] }>(),
    })
    const bid = pg.pgTable('bid', { id: pg.integer().primaryKey().generatedAlwaysAsIdentity(), amount: pg.numeric().notNull() })
    const watch = pg.pgTable('watch', { who: pg.text().notNull(), lot: pg.integer().notNull(), n: pg.integer() }, ({ who, lot }) => [
      pg.primaryKey({ columns: [who, lot] }),
    ])
    const tables = {
      lots: tableOf(db, lot, { triggersSet: ['meta'] }),
      byCode: tableOf(db, lot).key('code'),
      bids: tableOf(db, bid),
      log: tableOf(db, bid, { key: false }),
      watches: tableOf(db, watch),
      typed: tableOf(db, watch).key('who', 'lot'),
      top: tableOf(db, pg.pgView('top', { code: pg.integer().notNull() }).existing()).key('code'),
    }
    command('a', {
      ...common,
      tables,
      async run({ tables: { lots, byCode, bids, log, watches, typed, top } }) {
        expectTypeOf(await lots.get('a')).toEqualTypeOf<Readonly<typeof lot.$inferSelect> | null>()
        expectTypeOf((await top.get(1))?.code).toEqualTypeOf<number | undefined>()
        await byCode.get(1)
        lots.insert({ code: 1, meta: { tags: [] } })
        bids.insert({ id: await bids.nextId(), amount: '1' })
        log.insert({ amount: '1' })
        watches.update({ who: 'a', lot: 1 }, { n: 1 })
        // @ts-expect-error the key is a string
        await lots.get(1)
        // @ts-expect-error the JSON has a type
        lots.update('a', { meta: { tags: 1 } })
        // @ts-expect-error a generated id comes from nextId
        bids.insert({ amount: '1' })
        // @ts-expect-error the table has no key
        await log.get(1)
        // @ts-expect-error a column of the key is missing
        await typed.get({ who: 'a' })
        return accept()
      },
    })
    query('b', { input: z.object({}), tables, load: (_, { watches }) => watches.get({ who: 'a', lot: 1 }) })
  })

  it('has the rows and the key of a table of Drizzle 1.0', () => {
    const lot = pg1.pgTable('lot', { id: pg1.uuid().primaryKey().defaultRandom(), tags: pg1.text().array().notNull() })
    const item = pg1.pgTable('item', { sku: pg1.text().primaryKey(), units: pg1.integer().notNull() })
    const stock = lite1.sqliteTable('stock', { sku: lite1.text().primaryKey(), units: lite1.integer().notNull() })
    const top = pg1.pgView('top', { code: pg1.integer().notNull() }).existing()
    command('a', {
      ...common,
      tables: { lots: tableOf(db, lot), items: tableOf(db, item), stock: tableOf(db, stock), top: tableOf(db, top).key('code') },
      async run({ tables: { lots, items, stock, top } }) {
        expectTypeOf((await lots.get('a'))?.tags).toEqualTypeOf<string[] | undefined>()
        expectTypeOf((await items.get('a'))?.units).toEqualTypeOf<number | undefined>()
        expectTypeOf((await stock.get('a'))?.units).toEqualTypeOf<number | undefined>()
        await top.get(1)
        lots.insert({ tags: [] })
        items.add('a', { units: 1 })
        // @ts-expect-error the key is a string
        await lots.get(1)
        return accept()
      },
    })
  })
})
