/** Tests Kysely's connections, controlled transactions and savepoints inside handlers. */
import { type Kysely, sql } from 'kysely'
import { afterAll, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { kyselyFor } from '../../entries/kysely.ts'
import { blogSql } from '../../../test/support/orm/blog-tables.ts'
import { ormEngines, type Shop, startShop, type Untyped } from '../../../test/support/orm/shop.ts'

type Client = Kysely<Untyped>
const add = (db: Client, name: string) => db.insertInto('author').values({ name }).execute()
const read = async (db: Client) => (await db.selectFrom('author').select('name').orderBy('name').execute()).map(({ name }) => name).join('')
const start = (db: Client): Promise<Untyped> => db.startTransaction().execute()

for (const { engine, title, isMissing } of ormEngines) {
  describe.skipIf(isMissing)(`Kysely's transactions on ${title}`, () => {
    let shop: Shop
    let orm: ReturnType<typeof kyselyFor<Untyped>>

    beforeAll(async () => {
      shop = await startShop(engine, blogSql[engine])
      orm = kyselyFor(shop.handle)
    }, 60_000)
    afterAll(() => shop?.stop())
    beforeEach(async () => {
      await shop.inCommand((database) => database.sql`delete from author`)
    })

    const submit = <T>(body: (db: Client) => Promise<T>, form?: 'run' | 'save') => shop.submit((database) => body(orm(database)), form)
    const run = <T>(body: (db: Client) => Promise<T>) => shop.inCommand((database) => body(orm(database)))
    const stored = () => shop.inQuery((database) => read(orm(database)))

    it('a connection runs statements and streams before, in and after its transactions', async () => {
      const streamed = await run((db) =>
        db.connection().execute(async (connection) => {
          await add(connection, 'a')
          await connection.transaction().execute((trx) => add(trx, 'b'))
          await add(connection, 'c')
          const trx = await start(connection)
          await add(trx, 'x')
          const rows = []
          for await (const row of trx.selectFrom('author').selectAll().stream()) rows.push(row)
          await trx.rollback().execute()
          await add(connection, 'd')
          return rows.length
        }),
      )
      expect([streamed, await stored()]).toEqual([4, 'abcd'])
    })

    it.each(['headrace', 'orm_1', '"; commit; --`'])('a savepoint named %j can be rolled back to twice', async (name) => {
      await run(async (db) => {
        const trx = await start(db)
        await add(trx, 'a')
        await trx.savepoint(name).execute()
        await add(trx, 'x')
        await trx.savepoint('later').execute()
        await add(trx, 'a').catch(() => trx.rollbackToSavepoint(name).execute())
        await add(trx, 'y')
        await trx.rollbackToSavepoint(name).execute()
        await add(trx, 'b')
        await trx.releaseSavepoint(name).execute()
        await add(trx, 'c')
        await trx.commit().execute()
      })
      expect(await stored()).toBe('abc')
    })

    it('a repeated name means the latest savepoint, and the end of a transaction ends its savepoints', async () => {
      for (const end of ['rollback', 'commit'])
        await run(async (db) => {
          const trx = await start(db)
          for (const name of ['a', 'b']) {
            await trx.savepoint('row').execute()
            await add(trx, name)
          }
          await trx.rollbackToSavepoint('row').execute()
          await trx[end]().execute()
        })
      expect(await stored()).toBe('a')
    })

    it("refuses a savepoint that is released, or that is Headrace's", async () => {
      for (const name of ['released', 'headrace']) {
        const { message } = await submit(async (db) => {
          const trx = await start(db)
          await trx.savepoint('released').execute()
          await trx.releaseSavepoint('released').execute()
          await trx.rollbackToSavepoint(name).execute()
        })
        expect(message).toContain(`has no savepoint "${name}"`)
      }
    })

    it.each(['run', 'save'] as const)('a transaction that is left open fails only its own command: %s', async (form) => {
      const outcomes = await Promise.all([
        submit((db) => add(db, 'a'), form),
        submit(async (db) => add(await start(db), 'x'), form),
        submit(async (db) => add(await start(db), 'y').then(() => 'reject')),
        submit((db) => db.transaction().execute((trx) => add(trx, 'b'))),
      ])
      expect(outcomes.map(({ status }) => status)).toEqual(['committed', 'failed', 'rejected', 'committed'])
      expect([outcomes[1].message, await stored()]).toEqual([expect.stringContaining('is still open'), 'ab'])
    })

    it('a query that leaves a transaction open does not block the next query', async () => {
      for (const _ of [1, 2]) expect(await shop.inQuery(async (database) => read(await start(orm(database))))).toBe('')
    })

    it('destroy() does not affect the next command', async () => {
      await Promise.all(['a', 'b', 'c'].map((name) => run((db) => add(db, name).then(() => db.destroy()))))
      expect(await stored()).toBe('abc')
    })

    it('accepts the isolation levels that a handler has, and names the alternative to the others', async () => {
      const begin = (db: Client, level: 'read committed' | 'serializable') =>
        db.transaction().setIsolationLevel(level).setAccessMode('read write').execute(read)
      await run((db) => begin(db, 'read committed'))
      const { status, message } = await submit((db) => begin(db, 'serializable'))
      expect(message ?? status).toContain(engine === 'sqlite' ? 'committed' : 'FOR UPDATE')
      await expect(shop.inQuery((database) => begin(orm(database), 'serializable'))).rejects.toThrow("'isolationLevel'")
    })

    it('a read-only transaction reads, and refuses writes only until it ends', async () => {
      const results = await run((db) =>
        db.connection().execute(async (connection) => {
          const readOnly = connection.transaction().setAccessMode('read only')
          const refusal = await readOnly
            .execute((trx) => sql`insert into author (name) values ('x')`.execute(trx))
            .catch(({ code }) => code)
          await add(connection, 'a')
          return [refusal, await readOnly.execute(read)]
        }),
      )
      expect(results).toEqual(['statement-refused', 'a'])
    })
  })
}
