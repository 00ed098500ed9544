/** Compares an ORM with its own driver where neither the server nor the process runs in UTC. */
import { Kysely, MysqlDialect, PostgresDialect, sql } from 'kysely'
import mysql2 from 'mysql2'
import pg from 'pg'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { ReadDatabase } from '../../databases/contract.ts'
import { startMariadb } from '../../../test/support/dev-servers/servers.ts'
import { kyselyFor } from '../../entries/kysely.ts'
import { blogSql } from '../../../test/support/orm/blog-tables.ts'
import { ormEngines, startShop, type Untyped } from '../../../test/support/orm/shop.ts'

async function startInShanghai(engine: 'postgres' | 'mysql') {
  if (engine === 'postgres') {
    const setZone = `do $$ begin execute format('alter database %I set timezone = ''Asia/Shanghai''', current_database()); end $$`
    return startShop(engine, `${blogSql.postgres}; ${setZone}`)
  }
  const server = await startMariadb({ args: ['--default-time-zone=+08:00'] })
  onTestFinished(() => server.stop())
  let databases = 0
  return startShop(engine, blogSql.mysql, {}, async () => {
    const name = `shop${databases++}`
    const admin = mysql2.createConnection(server.url).promise()
    await admin.query(`create database ${name}`)
    await admin.end()
    return new URL(name, server.url).href
  })
}

for (const { engine, title, isMissing } of ormEngines) {
  if (engine === 'sqlite') continue
  describe.skipIf(isMissing)(title, () => {
    it("an ORM's statements run in the server's time zone, and the database methods between them in UTC", async () => {
      vi.stubEnv('TZ', 'America/St_Johns')
      onTestFinished(() => void vi.unstubAllEnvs())
      const shop = await startInShanghai(engine)
      onTestFinished(() => shop.stop())
      const dialect =
        engine === 'mysql'
          ? new MysqlDialect({ pool: mysql2.createPool(shop.twin) as never })
          : new PostgresDialect({ pool: new pg.Pool({ connectionString: shop.twin }) })
      const own = new Kysely<Untyped>({ dialect })
      onTestFinished(() => own.destroy())
      const orm = kyselyFor<Untyped>(shop.handle)

      const write = (db: Kysely<Untyped>) =>
        db
          .insertInto('post')
          .values({ id: 1, at: new Date('2026-03-29T01:30:00.123Z'), zoned: '2026-01-01 08:00:00' })
          .execute()
      const read = (db: Kysely<Untyped>) =>
        db
          .selectFrom('post')
          .select(['at', 'zoned', sql`concat(at, ' ', zoned)`.as('text')])
          .execute()
      await write(own)
      const expected = await read(own)
      const inUtc = [{ zoned: new Date('2026-01-01T00:00:00Z'), text: expect.stringMatching(/^2026-01-01 00:00/) }]

      const inCommand = await shop.inCommand(async (database) => {
        await write(orm(database))
        const plain = await database.sql`select zoned, concat(zoned) as text from post`
        // A failed statement must not leave the session in the server's zone.
        await orm(database)
          .transaction()
          .execute(write)
          .catch(() => null)
        return [plain, await database.sql`select zoned, concat(zoned) as text from post`, await read(orm(database))]
      })
      expect(inCommand).toEqual([inUtc, inUtc, expected])
      const inQuery = await shop.inQuery(async (database) => [
        await orm(database).selectFrom('post').select(sql`cast(zoned as char(16))`.as('text')).execute(),
        await database.sql`select zoned, cast(zoned as char(16)) as text from post`,
        await read(orm(database)),
        await database.sql`select zoned, cast(zoned as char(16)) as text from post`,
      ])
      expect(inQuery).toEqual([[{ text: '2026-01-01 08:00' }], inUtc, expected, inUtc])

      if (engine === 'mysql') return
      const afterSettingUtc = async (database: ReadDatabase) => {
        await sql`set local time zone 'UTC'`.execute(orm(database))
        return (await sql`select cast(zoned as char(16)) as text from post`.execute(orm(database))).rows
      }
      expect(await shop.inCommand(afterSettingUtc)).toEqual([{ text: '2026-01-01 00:00' }])
      expect(await shop.inQuery(afterSettingUtc)).toEqual([{ text: '2026-01-01 00:00' }])
      expect(await shop.inCommand((database) => read(orm(database)))).toEqual(expected)
    }, 60_000)
  })
}
