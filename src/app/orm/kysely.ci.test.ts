/** Runs the same Kysely code on Kysely's own dialect and inside commands, on two equal databases, and compares the results. */
import { CamelCasePlugin, Kysely, MysqlDialect, PostgresDialect, SqliteDialect, sql } from 'kysely'
import * as mysqlJson from 'kysely/helpers/mysql'
import * as postgresJson from 'kysely/helpers/postgres'
import * as sqliteJson from 'kysely/helpers/sqlite'
import Libsql from 'libsql'
import mysql2 from 'mysql2'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { kyselyFor } from '../../entries/kysely.ts'
import { blogSql } from '../../../test/support/orm/blog-tables.ts'
import { ormEngines, type Shop, startShop, type Untyped } from '../../../test/support/orm/shop.ts'

const dialects = {
  postgres: (url: string) => new PostgresDialect({ pool: new pg.Pool({ connectionString: url }) }),
  mysql: (url: string) => new MysqlDialect({ pool: mysql2.createPool({ uri: url, supportBigNumbers: true }) as never }),
  // `libsql` has the interface of `better-sqlite3`, and installs without a compiler.
  sqlite: (file: string) => new SqliteDialect({ database: new Libsql(file) as never }),
}

for (const { engine, title, isMissing } of ormEngines) {
  describe.skipIf(isMissing)(`Kysely on ${title}`, () => {
    const plugins = [new CamelCasePlugin()]
    let shop: Shop
    let orm: ReturnType<typeof kyselyFor<Untyped>>
    let own: Kysely<Untyped>

    beforeAll(async () => {
      shop = await startShop(engine, blogSql[engine])
      orm = kyselyFor(shop.handle, { plugins })
      own = new Kysely({ dialect: dialects[engine](shop.twin), plugins })
    }, 60_000)
    afterAll(async () => {
      await own?.destroy()
      await shop?.stop()
    })

    async function compare<T>(body: (client: Kysely<Untyped>) => Promise<T>): Promise<T> {
      const expected = await body(own)
      expect(await shop.inCommand((database) => body(orm(database)))).toStrictEqual(expected)
      return expected
    }

    const [meta, tags, at] = [{ list: [1, { a: null }] }, ['a,b', '{c}', ''], new Date('2026-03-29T01:30:00.123Z')]
    const common = { authorId: 2, title: `it's "ß" \\ ? $1 🎉`, state: 'live', price: '12.50', day: '2026-03-29' }
    const asText = { meta: JSON.stringify(meta), tags: JSON.stringify(tags) }
    const onServers = { views: 9_007_199_254_740_993n, isTop: true, cover: Buffer.from([0, 255, 39]), at, zoned: at }
    const values = {
      postgres: { ...common, ...onServers, meta, tags, states: ['live', 'draft'], takes: '1 day 02:00:00' },
      mysql: { ...common, ...onServers, ...asText },
      sqlite: { ...common, ...asText, views: 4_915_112_345_678, isTop: 1, at: at.getTime() },
    }[engine]

    it('writes and reads JSON, arrays, enums, decimals, large integers, bytes and dates', async () => {
      const rows = await compare(async (db) => {
        await db
          .insertInto('author')
          .values([{ name: 'ann' }, { name: 'bob' }])
          .execute()
        await db.insertInto('post').values(values).execute()
        await db.insertInto('post').values({ authorId: 2 }).execute()
        return db.selectFrom('post').selectAll().orderBy('id').execute()
      })
      expect(rows[0]).toMatchObject(engine === 'sqlite' ? asText : { meta, tags, at, views: '9007199254740993' })
    })

    const { jsonObjectFrom, jsonBuildObject } = { postgres: postgresJson, mysql: mysqlJson, sqlite: sqliteJson }[
      engine
    ] as typeof postgresJson
    const joins = async (db: Kysely<Untyped>) => [
      await db
        .selectFrom('post')
        .innerJoin('author', 'author.id', 'post.authorId')
        .select((builder) => ['post.id', 'author.id as authorId', jsonBuildObject({ name: builder.ref('author.name') }).as('author')])
        .orderBy('post.id')
        .execute(),
      await db.selectNoFrom(jsonObjectFrom(db.selectFrom('author').select(['id', 'name']).where('id', '=', 1)).as('first')).execute(),
      await db
        .selectFrom('post')
        .select(({ fn }) => [fn.countAll().as('posts'), fn.sum('price').as('total')])
        .execute(),
      (await sql`select name from author where id in (${sql.join([1, 2])}) order by id`.execute(db)).rows,
    ]

    it('runs joins, nested JSON, aggregates and raw SQL, in a command and in a query', async () => {
      const expected = await compare(joins)
      expect(expected[0]).toMatchObject([1, 2].map((id) => ({ id, authorId: 2 })))
      expect(await shop.inQuery((database) => joins(orm(database)))).toStrictEqual(expected)
    })

    it('reports the counts of changed rows, and generated ids', async () => {
      const results = await compare(async (db) => [
        await db
          .insertInto('author')
          .values([{ name: 'cy' }, { name: 'di' }])
          .executeTakeFirst(),
        await db.updateTable('post').set({ state: 'live' }).where('authorId', '=', 2).executeTakeFirst(),
        await db.deleteFrom('author').where('name', 'in', ['cy', 'nobody']).executeTakeFirst(),
      ])
      expect(results).toMatchObject([{ numInsertedOrUpdatedRows: 2n }, { numUpdatedRows: 2n }, { numDeletedRows: 1n }])
    })

    if (engine !== 'mysql')
      it('returns the rows of a write', async () => {
        const rows = await compare((db) => db.deleteFrom('author').where('name', '=', 'di').returningAll().execute())
        expect(rows).toEqual([{ id: 4, name: 'di' }])
      })

    if (engine === 'mysql')
      it('counts the rows of an upsert, including the rows that it leaves unchanged', async () => {
        const upsert = async (db: Kysely<Untyped>, rows: object[]) => {
          const insert = db.insertInto('post').values(rows).onDuplicateKeyUpdate({ title: sql`values(title)` })
          return (await insert.executeTakeFirstOrThrow()).numInsertedOrUpdatedRows
        }
        const counts = await compare(async (db) => [
          await upsert(db, [{ id: 7, title: 'a' }]),
          await upsert(db, [{ id: 7, title: 'a' }]),
          await upsert(db, [{ id: 7, title: 'b' }]),
          await upsert(
            db,
            [7, 8, 2].map((id) => ({ id, title: 'b' })),
          ),
        ])
        expect(counts).toEqual([1n, 1n, 2n, 4n])
      })

    it('streams a result', async () => {
      const names = await shop.inQuery(async (database) => {
        const found = []
        for await (const { name } of orm(database).selectFrom('author').select('name').orderBy('id').stream()) found.push(name)
        return found
      })
      expect(names.slice(0, 2)).toEqual(['ann', 'bob'])
    })

    if (engine !== 'sqlite')
      it("converts values with the options of the team's own pool", async () => {
        const driver = engine === 'mysql' ? { dateStrings: true } : { types: { getTypeParser: () => String } }
        const converting = kyselyFor<Untyped>(shop.handle, { driver })
        const row = await shop.inQuery((database) => converting(database).selectFrom('post').select('day').where('id', '=', 1).execute())
        expect(row).toEqual([{ day: '2026-03-29' }])
      })
  })
}
