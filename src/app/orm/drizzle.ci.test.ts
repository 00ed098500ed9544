/** Runs the same Drizzle code on Drizzle's own driver and inside commands, on two equal databases, and compares the results. */
import { asc, count, eq, inArray, sql, sum, TransactionRollbackError } from 'drizzle-orm'
import { drizzle as onMysql } from 'drizzle-orm/mysql2'
import { type NodePgDatabase, drizzle as onPostgres } from 'drizzle-orm/node-postgres'
import Libsql from 'libsql'
import mysql2 from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { ReadDatabase } from '../../databases/contract.ts'
import { drizzleFor } from '../../entries/drizzle.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { blogOptions, blogSql, blogTables } from '../../../test/support/orm/blog-tables.ts'
import { onSqlite } from '../../../test/support/orm/drizzle-on-sqlite.ts'
import { isDrizzle1 } from '../../../test/support/orm/drizzle-version.ts'
import { ormEngines, type Shop, startShop, type Untyped } from '../../../test/support/orm/shop.ts'

type Schema = ReturnType<typeof blogOptions>['schema']
type Client = NodePgDatabase<Schema>

for (const { engine, title, isMissing } of ormEngines) {
  describe.skipIf(isMissing)(`Drizzle ${isDrizzle1 ? '1.0' : '0.45'} on ${title}`, () => {
    const { author, post } = blogTables(engine)
    const options = blogOptions({ author, post })
    let shop: Shop
    let orm: ReturnType<typeof drizzleFor<Schema>>
    let own: Client
    let closeOwn: () => unknown

    beforeAll(async () => {
      shop = await startShop(engine, blogSql[engine])
      orm = drizzleFor(shop.handle, options)
      if (engine === 'sqlite') {
        // `libsql` has the interface of `better-sqlite3`, and installs without a compiler.
        const file = new Libsql(shop.twin)
        own = onSqlite(file, options)
        closeOwn = () => file.close()
        return
      }
      const client =
        engine === 'mysql'
          ? onMysql({ client: mysql2.createPool({ uri: shop.twin, supportBigNumbers: true }), ...options })
          : onPostgres(shop.twin, options)
      own = client as never
      closeOwn = () => client.$client.end()
    }, 60_000)
    afterAll(async () => {
      await closeOwn?.()
      await shop?.stop()
    })

    async function compare<T>(body: (client: Client) => Promise<T>): Promise<T> {
      const expected = await body(own)
      expect(await shop.inCommand((database) => body(orm(database)))).toStrictEqual(expected)
      return expected
    }
    /** Returns the counts and the generated id that the engine's driver reports for a write. */
    const countsOf = (result: Untyped) =>
      engine === 'mysql'
        ? [result[0].affectedRows, result[0].changedRows, result[0].insertId]
        : engine === 'sqlite'
          ? [result.changes, result.lastInsertRowid]
          : [result.rowCount, result.command]

    const values = {
      authorId: 2,
      title: `it's "ß" \\ ? $1 🎉`,
      state: 'live' as const,
      meta: { list: [1, { a: null }], text: '"' },
      tags: ['a,b', '{c}', ''],
      price: '12.50',
      views: engine === 'sqlite' ? (4_915_112_345_678 as never) : 9_007_199_254_740_993n,
      isTop: true,
      cover: Buffer.from([0, 255, 39]),
      day: '2026-03-29',
      at: new Date('2026-03-29T01:30:00.123Z'),
      zoned: new Date('2026-10-25T00:30:00Z'),
      ...(engine === 'postgres' ? { states: ['live' as const, 'draft' as const], takes: '1 day 02:00:00' } : {}),
    }

    it('writes and reads JSON, arrays, enums, decimals, large integers, bytes and dates', async () => {
      const rows = await compare(async (db) => {
        await db.insert(author).values([{ name: 'ann' }, { name: 'bob' }])
        await db.insert(post).values([values, { authorId: 2 }, { title: 'orphan' }])
        return db.select().from(post).orderBy(post.id)
      })
      expect(rows[0]).toMatchObject({ ...values, price: expect.stringMatching(/^12.5/) })
    })

    it('keeps both columns named id in a join', async () => {
      const [pairs] = await compare(async (db) => [
        await db.select({ post: post.id, author: author.id }).from(post).innerJoin(author, eq(post.authorId, author.id)).orderBy(post.id),
        await db.select().from(post).leftJoin(author, eq(post.authorId, author.id)).orderBy(post.id),
      ])
      expect(pairs).toEqual([1, 2].map((id) => ({ post: id, author: 2 })))
    })

    const byId = (id: number): Untyped => (isDrizzle1 ? { id } : eq(post.id, id))
    // MariaDB lacks lateral joins, and Drizzle 1.0 writes every relation as one.
    const hasRelations = !(isDrizzle1 && engine === 'mysql')
    const relational = async (db: Client) => [
      await db.query.author.findMany({
        with: hasRelations ? { posts: { columns: { id: true, title: true, at: true, state: true } } } : {},
        orderBy: (isDrizzle1 ? { id: 'asc' } : asc(author.id)) as Untyped,
      }),
      // MariaDB cannot run the subquery that Drizzle writes for a relation to one row.
      await db.query.post.findFirst({ where: byId(1), with: engine === 'mysql' ? {} : { author: true } }),
      await db.query.post.findFirst({ where: byId(99) }),
    ]

    it('runs relational queries, in a command and in a query', async () => {
      const expected = await compare(relational)
      expect(expected[1]).toMatchObject({ at: values.at })
      if (hasRelations) expect(expected[0]).toMatchObject([{ posts: [] }, { name: 'bob', posts: [{ state: 'live' }, { state: null }] }])
      expect(await shop.inQuery((database) => relational(orm(database)))).toStrictEqual(expected)
    })

    it('runs aggregates, prepared statements and raw SQL', () =>
      compare(async (db) => {
        const raw = sql`select id, name from author where id in ${[1, 2]} order by id`
        const rawResult: Untyped = await (engine === 'sqlite' ? (db as Untyped).all(raw) : db.execute(raw))
        return [
          await db.$count(post),
          await db.select({ posts: count(), total: sum(post.price) }).from(post),
          await db
            .select({ name: author.name })
            .from(author)
            .where(eq(author.id, sql.placeholder('id')))
            .prepare('name')
            .execute({ id: 2 }),
          engine === 'sqlite' ? rawResult : engine === 'mysql' ? rawResult[0] : rawResult.rows,
        ]
      }))

    it('converts the values of raw SQL, and of SQL inside a query builder', () =>
      compare(async (db) => {
        const raw = sql`select day, at, zoned, price, views, meta from post where id = 1`
        const rawResult: Untyped = await (engine === 'sqlite' ? (db as Untyped).get(raw) : db.execute(raw))
        return [
          await db.select({ day: sql`day`, at: sql`at`, price: sql`price`, views: sql`views` }).from(post).where(eq(post.id, 1)),
          engine === 'sqlite' ? { ...rawResult, _metadata: null } : engine === 'mysql' ? rawResult[0] : rawResult.rows,
        ]
      }))

    it('reads the tables of a schema without relations, and tells the logger', async () => {
      const logged: string[] = []
      const plain = drizzleFor(shop.handle, { schema: { author }, logger: { logQuery: (text) => logged.push(text) } })
      expect(await shop.inQuery(async (database) => plain(database).query.author.findMany())).toHaveLength(2)
      expect(logged).toEqual([expect.stringContaining('author')])
    })

    if (isDrizzle1)
      it("passes on the options 'jit', 'codecs' and 'paramsInErrors'", async () => {
        const codecs = { text: { normalize: (text: string) => text.toUpperCase() } }
        const custom: typeof orm = drizzleFor(shop.handle, { ...options, jit: true, codecs, paramsInErrors: true } as never)
        const names = (database: ReadDatabase) => custom(database).select({ name: author.name }).from(author)
        expect(await shop.inQuery(async (database) => names(database).orderBy(author.id))).toEqual([{ name: 'ANN' }, { name: 'BOB' }])
        const failed = await shop.inQuery((database) =>
          names(database)
            .where(sql`nosuch = ${7}`)
            .catch(({ params }) => params),
        )
        expect(failed).toEqual([7])
      })

    if (engine === 'mysql')
      it('refuses iterator()', async () => {
        const first = async (database: ReadDatabase) => (orm(database).select().from(author) as Untyped).iterator().next()
        await expect(shop.inQuery(first)).rejects.toThrow('iterator() is not available')
      })

    it('reports the counts of changed rows', async () => {
      const counts = await compare(async (db) => [
        countsOf(await db.insert(author).values([{ name: 'cy' }, { name: 'di' }])),
        countsOf(await db.update(post).set({ isTop: true }).where(eq(post.authorId, 2))).slice(0, engine === 'sqlite' ? 1 : 3),
        countsOf(await db.delete(author).where(inArray(author.name, ['cy', 'nobody']))).slice(0, 1),
      ])
      expect(counts.map(([changed]) => changed)).toEqual([2, 2, 1])
    })

    it('returns the rows of a write', async () => {
      const [inserted] = await compare(async (db) => {
        const insert = db.insert(author).values([{ name: 'ed' }, { name: 'flo' }])
        if (engine === 'mysql') return [await (insert as Untyped).$returningId()]
        return [await insert.returning({ id: author.id }), await db.update(post).set({ title: 'new' }).where(eq(post.id, 1)).returning()]
      })
      expect(inserted).toEqual([{ id: 5 }, { id: 6 }])
    })

    it('runs the result of toSQL() on the database', async () => {
      const written = { ...values, id: 50 }
      const [title, row] = await shop.inCommand(async (database) => {
        await database.run(own.insert(post).values(written).toSQL())
        return [
          await database.run(own.select({ title: post.title }).from(post).where(eq(post.id, 50)).toSQL()),
          await orm(database).select().from(post).where(eq(post.id, 50)),
        ]
      })
      expect(title).toEqual([{ title: values.title }])
      expect(row).toMatchObject([{ ...written, price: expect.stringMatching(/^12.5/) }])
    })

    it('undoes a transaction that calls rollback(), and keeps the enclosing one', async () => {
      await shop.inCommand((database) =>
        orm(database).transaction(async (outer) => {
          await outer.insert(author).values({ name: 'kept' })
          let ended: Pick<Client, 'insert'> = outer
          const inner = outer.transaction(async (tx) => {
            ended = tx
            await tx.insert(author).values({ name: 'undone' })
            tx.rollback()
          })
          await expect(inner).rejects.toThrow(TransactionRollbackError)
          await expect(ended.insert(author).values({ name: 'undone' })).rejects.toMatchObject({ cause: { code: 'transaction-closed' } })
        }),
      )
      const names = (db: Client) =>
        db
          .select({ name: author.name })
          .from(author)
          .where(inArray(author.name, ['kept', 'undone']))
      expect(await shop.inQuery((database) => orm(database).transaction(names))).toEqual([{ name: 'kept' }])
    })

    it("stores the database's error in the dead letter, and not Drizzle's wrapper", async () => {
      const { code, message } = await shop.submit(async (database) => orm(database).select({ n: sql`nosuch` }).from(author))
      expect([code, message]).toEqual(['sql-failed', expect.stringMatching(/column.*nosuch/i)])
      await expect(shop.inQuery(async (database) => orm(database).delete(post))).rejects.toMatchObject({ code: 'statement-refused' })
    })
  })
}

it('refuses a schema for another engine, an unknown option, and a declaration instead of a database', () => {
  const handle = sqlite('shop')
  expect(() => drizzleFor(handle, { schema: blogTables('postgres') })).toThrow('sqliteTable()')
  expect(() => drizzleFor(handle, blogOptions(blogTables('postgres')))).toThrow('sqliteTable()')
  expect(() => drizzleFor(handle, undefined as never)).toThrow("the option 'schema'")
  expect(() => drizzleFor(handle, { schema: blogTables('sqlite'), cache: {} } as never)).toThrow('cache')
  expect(() => drizzleFor(handle, { schema: blogTables('sqlite') })(handle as never)).toThrow('orm(databases.shop)')
})

it('refuses the options of the other version of Drizzle', () => {
  const schema = blogTables('sqlite')
  const setUp = (options: object) => () => drizzleFor(sqlite('shop'), options as never)
  if (!isDrizzle1) return expect(setUp({ relations: {} })).toThrow("no option 'relations'")
  expect(setUp({ schema, casing: 'snake_case' })).toThrow('snakeCase.table()')
  expect(setUp({ schema, mode: 'planetscale' })).toThrow("no option 'mode'")
  expect(setUp({ ...blogOptions(schema), schema })).toThrow("Remove the option 'schema'")
  expect(setUp({ relations: schema })).toThrow('defineRelations()')
})
