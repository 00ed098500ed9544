/** Tests how the statements and transactions of an ORM behave inside a batch. Kysely stands for every ORM, because they share `OrmSession`. */
import type { Kysely } from 'kysely'
import { afterAll, beforeAll, beforeEach, describe, expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { openDatabase } from '../../../test/support/tables.ts'
import { kyselyFor } from '../../entries/kysely.ts'
import { mysql } from '../../entries/mysql.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { createTestApp } from '../../entries/testing.ts'
import { accept, command, type Database, defineApp } from '../../entries/index.ts'
import { blogSql } from '../../../test/support/orm/blog-tables.ts'
import { ormEngines, type Shop, startShop, type Untyped } from '../../../test/support/orm/shop.ts'

const add = (db: Kysely<Untyped>, name: string) => db.insertInto('author').values({ name }).execute()

for (const { engine, title, isMissing } of ormEngines) {
  describe.skipIf(isMissing)(`an ORM client on ${title}`, () => {
    let shop: Shop
    let orm: ReturnType<typeof kyselyFor<Untyped>>

    beforeAll(async () => {
      shop = await startShop(engine, blogSql[engine], { author_name_key: 'name-taken' })
      orm = kyselyFor(shop.handle)
    }, 60_000)
    afterAll(() => shop?.stop())
    beforeEach(async () => {
      await shop.inCommand((database) => database.sql`delete from author`)
    })

    const names = async () =>
      (await shop.inQuery((database) => database.sql`select name from author order by name`)).map(({ name }) => name)

    it('writes in the transaction of its command, so a rejected or failed command leaves nothing', async () => {
      const outcomes = await Promise.all([
        shop.submit((database) => add(orm(database), 'a').then(() => database.selectIn('author', 'name', ['a'], { columns: ['name'] }))),
        shop.submit((database) => add(orm(database), 'b').then(() => 'reject')),
        shop.submit(async (database) => {
          await orm(database)
            .transaction()
            .execute((trx) => add(trx, 'c'))
          throw new Error('broken')
        }),
        shop.submit((database) => add(orm(database), 'd'), 'save'),
      ])
      expect(outcomes).toMatchObject([{ result: [{ name: 'a' }] }, { status: 'rejected' }, { message: 'broken' }, { status: 'committed' }])
      expect(await names()).toEqual(['a', 'd'])
    })

    it.each(['run', 'save'] as const)('undoes only a transaction that throws or violates a constraint: %s', async (form) => {
      const { status, result } = await shop.submit(async (database) => {
        const db = orm(database)
        const attempt = (body: (trx: Kysely<Untyped>) => Promise<unknown>): Promise<Untyped> =>
          db
            .transaction()
            .execute(body)
            .catch((error) => error)
        await add(db, 'a')
        const thrown = await attempt((trx) => add(trx, 'b').then(() => Promise.reject(new Error('broken'))))
        const violation = await attempt((trx) => Promise.all(['c', 'a', 'd'].map((name) => add(trx, name))))
        await attempt((trx) => add(trx, 'e'))
        return [thrown.message, violation.code]
      }, form)
      const code = { postgres: '23505', mysql: 'ER_DUP_ENTRY', sqlite: 'SQLITE_CONSTRAINT_UNIQUE' }[engine]
      expect([status, result]).toEqual(['committed', ['broken', code]])
      expect(await names()).toEqual(['a', 'e'])
    })

    it.each(['run', 'save'] as const)('turns an uncaught violation into the rejection in `constraints`: %s', async (form) => {
      const outcomes = await Promise.all([
        shop.submit((database) => add(orm(database), 'a'), form),
        shop.submit((database) => add(orm(database), 'a'), form),
        shop.submit(
          (database) =>
            orm(database)
              .transaction()
              .execute((trx) => add(trx, 'b').then(() => add(trx, 'a'))),
          form,
        ),
        shop.submit((database) => add(orm(database), 'c'), form),
      ])
      expect(outcomes.map(({ status, code }) => code ?? status)).toEqual(['committed', 'name-taken', 'name-taken', 'committed'])
      expect(await names()).toEqual(['a', 'c'])
    })

    it('does not commit a command that ignores a failed statement outside of a transaction', async () => {
      const { code } = await shop.submit((database) => add(orm(database), 'a').then(() => add(orm(database), 'a').catch(() => null)))
      expect([code, await names()]).toEqual(['name-taken', []])
    })

    it('runs concurrent transactions one after the other, so one of them can roll back', async () => {
      const steps: string[] = []
      await shop.inCommand((database) =>
        Promise.allSettled(
          ['a', 'b', 'c'].map((name) =>
            orm(database)
              .transaction()
              .execute(async (trx) => {
                steps.push(name)
                await add(trx, name)
                steps.push(name)
                if (name === 'b') throw new Error('broken')
              }),
          ),
        ),
      )
      expect([steps.join(''), await names()]).toEqual(['aabbcc', ['a', 'c']])
    })

    it.each<[string, (database: Database) => Promise<unknown>]>([
      ["the outer client's write", (database) => add(orm(database), 'outside')],
      ['a write with `sql`', (database) => database.sql`insert into author (name) values ('outside')`],
      ['a write of a database method', (database) => database.insertMany('author', [{ name: 'outside' }])],
      ['a lock', (database) => database.selectIn('author', 'name', ['outside'])],
    ])('fails the command if a rollback would undo %s from outside of the transaction', async (_, outside) => {
      const { code, message } = await shop.submit(async (database) => {
        const [begun, written] = [Promise.withResolvers<void>(), Promise.withResolvers<unknown>()]
        const failing = orm(database)
          .transaction()
          .execute(async () => {
            begun.resolve()
            await written.promise
            throw new Error('broken')
          })
        await begun.promise
        written.resolve(await outside(database))
        await failing.catch(() => null)
      })
      expect([code, message, await names()]).toEqual([
        'statement-refused',
        expect.stringContaining('from outside of it may have written'),
        [],
      ])
    })

    it.each<[string, (database: Database) => Promise<unknown>]>([
      ["the outer client's select", (database) => orm(database).selectFrom('author').selectAll().execute()],
      ['a read without a lock', (database) => database.selectIn('author', 'name', ['inside'], { lock: false })],
    ])('fails the command if %s has seen a write that is then rolled back', async (_, outside) => {
      const { code, message } = await shop.submit(async (database) => {
        const [written, read] = [Promise.withResolvers<void>(), Promise.withResolvers<unknown>()]
        const failing = orm(database)
          .transaction()
          .execute(async (trx) => {
            await add(trx, 'inside')
            written.resolve()
            await read.promise
            throw new Error('broken')
          })
        await written.promise
        read.resolve(await outside(database))
        await failing.catch(() => null)
      })
      expect([code, message]).toEqual(['statement-refused', expect.stringContaining('read its writes')])
    })

    it('runs the transactions on two names of one database one after the other', async () => {
      const { handle, runExternal } = await openDatabase(engine === 'mysql' ? 'mariadb' : engine, 'create table author (name varchar(9))')
      const both = command('both', {
        input: z.null(),
        key: () => 'both',
        databases: { first: handle, second: handle },
        async run({ databases }) {
          const attempt = (database: Database, name: string) =>
            kyselyFor<Untyped>(handle)(database)
              .transaction()
              .execute((trx) => add(trx, name).then(() => name === 'a' && Promise.reject(new Error('broken'))))
          await Promise.allSettled([attempt(databases.first, 'a'), attempt(databases.second, 'b')])
          return accept()
        },
      })
      const app = await startForTest(defineApp({ name: 'names', dataDir: temporaryFolder(), commands: [both], handlerTimeoutMs: 10_000 }))
      expect([(await app.submit(both, null)).status, await runExternal('select name from author')]).toEqual(['committed', [{ name: 'b' }]])
    })

    it('rolls back despite a plain read from outside before its first write, and despite outside writes to an earlier transaction', async () => {
      await shop.inCommand(async (database) => {
        const attempt = (body: (trx: Kysely<Untyped>) => Promise<unknown>) => orm(database).transaction().execute(body)
        await attempt(() => database.insertMany('author', [{ name: 'a' }]))
        await attempt(async (trx) => {
          await Promise.all([database.sql`select name from author`, add(trx, 'b')])
          throw new Error('broken')
        }).catch(() => null)
      })
      expect(await names()).toEqual(['a'])
    })

    it('refuses a client for another engine', async () => {
      const other = kyselyFor<Untyped>(engine === 'sqlite' ? mysql('shop', { url: 'mysql://localhost/shop' }) : sqlite('shop'))
      expect((await shop.submit((database) => add(other(database), 'a'))).message).toContain(`'shop' runs on ${engine}`)
    })

    it('refuses a write of a client whose command was rolled back', async () => {
      let kept: Kysely<Untyped>
      await shop.submit(async (database) => {
        kept = orm(database)
        return 'reject'
      })
      const { result } = await shop.submit(() => add(kept, 'late').catch(({ code }) => code))
      expect([result, await names()]).toEqual(['transaction-closed', []])
    })

    it('`sql` and `run` keep every column of a result, even if columns have the same name', async () => {
      const text = "select 1 as id, 'x' as name, 2 as id, 3 as id"
      const expected = [{ 'id:1': 1, 'name': 'x', 'id:2': 2, 'id': 3 }]
      expect(await shop.inCommand((database) => database.run({ sql: text, params: [] }))).toEqual(expected)
      expect(await shop.inQuery((database) => database.sql`select 1 as id, ${'x'} as name, 2 as id, 3 as id`)).toEqual(expected)
    })

    if (engine === 'postgres')
      it('`run` accepts a compiled query that writes an array column', async () => {
        const rows = await shop.inCommand((database) =>
          database.run(
            orm(database)
              .insertInto('post')
              .values({ tags: ['a', 'b'] })
              .returning('tags')
              .compile(),
          ),
        )
        expect(rows).toEqual([{ tags: '{a,b}' }])
      })
  })
}

it("works on a test app's database, which refuses transaction()", async () => {
  const handle = sqlite('shop', { schema: [blogSql.sqlite] })
  const noop = command('noop', { input: z.null(), key: String, databases: { handle }, run: () => accept() })
  const app = await createTestApp(defineApp({ name: 'shop', commands: [noop] }))
  onTestFinished(() => app.stop())
  const db = kyselyFor<Untyped>(handle)(app.database(handle))
  expect(await add(db, 'a')).toMatchObject([{ insertId: 1n }])
  await expect(db.transaction().execute((trx) => add(trx, 'b'))).rejects.toThrow('commits each call separately')
})
