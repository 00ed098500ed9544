/** Checks that a handler gets the ORM's own client type for its schema. */
import * as my from 'drizzle-orm/mysql-core'
import * as pg from 'drizzle-orm/pg-core'
import * as lite from 'drizzle-orm/sqlite-core'
import type { Kysely } from 'kysely'
import { expectTypeOf } from 'vitest'
import type { DatabaseHandle, ReadDatabase } from '../../databases/contract.ts'
import { drizzleFor } from '../../entries/drizzle.ts'
import { kyselyFor } from '../../entries/kysely.ts'

declare const handle: DatabaseHandle
declare const database: ReadDatabase

const pgItem = pg.pgTable('item', { tags: pg.text().array().notNull() })
const onPostgres = drizzleFor(handle, { schema: { pgItem, state: pg.pgEnum('state', ['new']) } })(database)
expectTypeOf(await onPostgres.query.pgItem.findMany()).toEqualTypeOf<{ tags: string[] }[]>()
expectTypeOf((await onPostgres.delete(pgItem)).rowCount).toEqualTypeOf<number | null>()

const myItem = my.mysqlTable('item', { at: my.datetime() })
const onMysql = drizzleFor(handle, { schema: { myItem } })(database)
expectTypeOf(await onMysql.select().from(myItem)).toEqualTypeOf<{ at: Date | null }[]>()
expectTypeOf((await onMysql.delete(myItem))[0].affectedRows).toEqualTypeOf<number>()

const liteItem = lite.sqliteTable('item', { units: lite.integer().notNull() })
const onSqlite = drizzleFor(handle, { schema: { liteItem } })(database)
expectTypeOf((await onSqlite.delete(liteItem)).changes).toEqualTypeOf<number>()
// @ts-expect-error The column has another type.
await onSqlite.insert(liteItem).values({ units: 'many' })

expectTypeOf(kyselyFor<{ item: { sku: string } }>(handle)(database)).toEqualTypeOf<Kysely<{ item: { sku: string } }>>()
