/** A statement that is refused or times out names the option or the way that helps, in the message that the user reads. */
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { accept, command, defineApp, query } from '../../entries/index.ts'
import { ormEngines } from '../../../test/support/orm/shop.ts'
import { mysql } from '../mysql/database.ts'
import { postgres } from '../postgres/database.ts'
import { sqlite } from '../sqlite/database.ts'

const inCommands = {
  sqlite: { 'analyze': 'perform', 'pragma user_version': 'pragma_table_info', "attach 'other' as other": 'Declare the other database' },
  postgres: {
    'refresh materialized view total': 'perform',
    'truncate item': 'DELETE',
    'select pg_sleep(20)': 'statementTimeoutMs of the app',
  },
  mysql: { 'optimize table item': 'perform', 'lock tables item write': 'FOR UPDATE', 'select sleep(20)': 'statementTimeoutMs of the app' },
}
const inQueries = {
  sqlite: {},
  postgres: { 'select pg_sleep(20)': 'statementTimeoutMs of postgres()' },
  mysql: { 'select sleep(20)': 'of mysql()' },
}

for (const { engine, title, isMissing } of ormEngines) {
  describe.skipIf(isMissing)(`on ${title}`, () => {
    it('a statement that is refused or too slow names its remedy', { timeout: 60_000 }, async () => {
      const schema = 'create table item (id integer primary key)'
      const limit = { statementTimeoutMs: 3_000 }
      const shop =
        engine === 'sqlite'
          ? sqlite('shop', { schema })
          : { postgres, mysql }[engine]('shop', { url: await newDatabase(engine === 'mysql' ? 'mariadb' : engine), schema, ...limit })
      if (engine !== 'sqlite') {
        const participant = await shop.connect()
        await participant.migrate()
        await participant.close()
      }
      const common = { input: z.string(), databases: { shop }, timeoutMs: 30_000 }
      const write = command('write', {
        ...common,
        key: String,
        retries: 0,
        run: ({ input, databases }) => databases.shop.run({ sql: input, params: [] }).then(() => accept()),
      })
      const read = query('read', { ...common, load: (sql, databases) => databases.shop.run({ sql, params: [] }) })
      const app = await startForTest(defineApp({ name: 'shop', dataDir: temporaryFolder(), commands: [write], queries: [read], ...limit }))

      for (const [sql, remedy] of Object.entries({ 'commit': 'reject()', 'drop table item': 'migration', ...inCommands[engine] }))
        expect((await app.deadLetters.get((await app.submit(write, sql)).position))?.message).toContain(remedy)
      for (const [sql, remedy] of Object.entries({ 'delete from item': 'in a command', ...inQueries[engine] }))
        await expect(app.query(read, sql)).rejects.toThrow(remedy)
    })
  })
}
