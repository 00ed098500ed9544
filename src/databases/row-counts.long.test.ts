/** Tests on every engine that the database methods count correctly if the table reacts to each update of a row. */
import { describe, expect, it } from 'vitest'
import type { Engine } from '../../test/support/tables.ts'
import { mysqld, serverMissing } from '../../test/support/dev-servers/servers.ts'
import type { Database } from './contract.ts'
import { openShop } from '../../test/support/databases/value-conformance.ts'

const ids = { sqlite: 'integer', postgres: 'serial', mariadb: 'integer auto_increment' }
const likes = (engine: Engine, options = ''): string => `create table if not exists seen (fan varchar(9));
  create table if not exists liked (id ${ids[engine]} primary key, fan varchar(9) not null unique, n integer not null check (n < 100)) ${options};`
const triggers = {
  sqlite: 'create trigger if not exists note after update on liked begin insert into seen values (old.fan); end',
  postgres: `create function note() returns trigger language plpgsql as $$ begin insert into seen values (old.fan); return new; end $$;
    create trigger note before update on liked for each row execute function note()`,
  mariadb: 'create trigger note before update on liked for each row insert into seen values (old.fan)',
}

const cases = [
  ...(['sqlite', 'postgres', 'mariadb'] as const).map((engine) => ({
    engine,
    kind: 'an update trigger',
    schema: likes(engine) + triggers[engine],
    updates: 'select fan from seen',
    missing: engine === 'sqlite' ? null : serverMissing(engine),
  })),
  {
    engine: 'mariadb' as const,
    kind: 'system versioning',
    schema: likes('mariadb', 'with system versioning'),
    updates: 'select fan from liked for system_time all where row_end <= now(6)',
    missing: mysqld() === null ? serverMissing('mariadb') : 'only on MariaDB',
  },
]

const fans = (...names: string[]) => names.map((fan) => ({ fan, n: 1 }))
const like = (shop: Database, ...names: string[]) => shop.insertMany('liked', fans(...names), { onConflict: 'ignore' })

for (const { engine, kind, schema, updates, missing } of cases) {
  describe.skipIf(missing !== null)(`${engine}: a table with ${kind}${missing === null ? '' : ` (skipped: ${missing})`}`, () => {
    it('counts an ignored duplicate as 0, and does not update its row', async () => {
      const { committed, refusal, rowsOf } = await openShop(engine, schema)
      await committed(async (shop) => {
        expect([await like(shop, 'ann'), await like(shop, 'ann'), await like(shop, 'bob', 'ann', 'cy', 'bob')]).toEqual([1, 0, 2])
        const returned = await shop.insertMany('liked', fans('ann', 'di', 'di', 'ed'), { onConflict: 'ignore', returning: ['fan'] })
        expect(returned).toEqual([null, { fan: 'di' }, null, { fan: 'ed' }])
        expect(await shop.upsertMany('liked', 'fan', fans('ann', 'flo', 'flo'), { insertOnly: ['n'] })).toBe(1)
      })
      for (const n of [null, 100])
        expect(await refusal((shop) => shop.insertMany('liked', [...fans('ann'), { fan: 'gus', n }], { onConflict: 'ignore' }))).toMatch(
          /null|constraint/i,
        )
      expect(await rowsOf(updates)).toEqual([])
      expect((await rowsOf('select fan from liked order by id')).flat()).toEqual(['ann', 'bob', 'cy', 'di', 'ed', 'flo'])
    })

    it('counts each input row that matches once, whether or not it changes anything', async () => {
      const { committed, rowsOf } = await openShop(engine, schema)
      await committed(async (shop) => {
        expect(await shop.insertMany('liked', fans('ann', 'bob'))).toBe(2)
        expect(await shop.addMany('liked', 'fan', fans('ann', 'none', 'ann', 'bob', 'ann'))).toBe(4)
      })
      expect((await rowsOf(updates)).flat().sort()).toEqual(['ann', 'ann', 'ann', 'bob'])
      await committed(async (shop) => {
        expect(await shop.updateMany('liked', 'fan', fans('ann'))).toBe(1)
        expect(await shop.updateMany('liked', 'fan', fans('ann', 'bob', 'none', 'bob'))).toBe(3)
        expect(await shop.upsertMany('liked', 'fan', fans('ann', 'cy', 'cy'))).toBe(3)
        expect(await shop.upsertMany('liked', 'fan', fans('ann', 'di', 'di'), { add: ['n'] })).toBe(3)
        expect(await shop.deleteIn('liked', 'fan', ['bob', 'none', 'cy', 'bob'])).toBe(2)
      })
      expect(await rowsOf('select fan, n from liked order by fan')).toEqual(Object.entries({ ann: 2, di: 2 }))
    })
  })
}
