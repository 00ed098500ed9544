/** Tests table commands on MySQL and MariaDB, whose catalogs cannot tell which foreign keys reference a table. */
import { createPool } from 'mysql2/promise'
import { describe, expect, it, vi } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, collectEvents } from '../../../test/support/apps.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { Connection } from '../../connections/mysql/connection.ts'
import { seesTriggersSql } from '../../connections/mysql/trigger-privilege.ts'
import type { Row } from '../../databases/contract.ts'
import { runQuery } from '../../databases/sql/table-schema.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { mysql } from '../../entries/mysql.ts'
import { accept, table } from '../../entries/index.ts'

const ids = Array.from({ length: 64 }, (_, index) => index + 1)
const tableSql = (name: string): string => `create table ${name} (id integer primary key, n integer unsigned, key (n));
  insert into ${name} values ${ids.map((id) => `(${id}, ${id})`).join(', ')}`

async function startShop(...statements: string[]) {
  const { handle, runExternal } = await openDatabase('mariadb', `${tableSql('a')}; ${tableSql('b')}`)
  for (const statement of statements) await runExternal(statement)
  const tables = { a: table<Row>(handle, 'a').key('id'), b: table<Row>(handle, 'b').key('id') }
  return { ...(await startSteps(tables, { constraints: { '*': 'violation' } })), runExternal }
}

const missing = serverMissing('mariadb')

describe.skipIf(missing !== null)(`tables with hidden children${skipSuffix(missing)}`, { timeout: 120_000 }, () => {
  it.each<[string, (id: number) => Step]>([
    ['add to the indexed column of one row', () => (tables) => tables.a.add(1, { n: 1 })],
    ['upsert the indexed column of one row', () => (tables) => tables.a.upsert({ id: 1, n: 1 }, { add: ['n'] })],
    ['read a row and set its indexed column', (id) => async (tables) => tables.a.update((await tables.a.get(id)).id, { n: 0 })],
    ['delete from two tables', (id) => (tables) => void [tables.a.delete(id), tables.b.delete(id)]],
    ['update one table and insert into another', (id) => (tables) => void [tables.a.update(id, { n: 0 }), tables.b.insert({ id: -id })]],
  ])('needs few round trips for commands that %s', async (_, stepOf) => {
    // This cascade cannot begin at `n`, so it must not cause a fallback.
    const shop = await startShop('alter table b add a integer, add foreign key (a) references a (id) on update cascade')
    await shop.batch(({ a, b }) => void [a.delete(0), b.delete(0)])
    const run = vi.spyOn(Connection.prototype, 'run')
    afterTest(() => run.mockRestore())
    expect(await shop.batch(...ids.map(stepOf))).toEqual(ids.map(() => null))
    expect(run.mock.calls.length).toBeLessThan(24)
  })

  it('applies each write once if a statement of a shared round trip fails and is recovered', async () => {
    const shop = await startShop()
    // The server refuses the row to insert, so this upsert is repeated as an update.
    const subtract: Step = ({ a }) => a.upsert({ id: 1, n: -3 }, { add: ['n'] })
    const steps = ids.map((id): Step => (id === 30 ? subtract : ({ a }) => a.add(1, { n: 1 })))
    expect(await shop.batch(...steps)).toEqual(ids.map(() => null))
    expect(await shop.runExternal('select n from a where id = 1')).toEqual([{ n: 61 }])
  })

  it('has the same outcomes and rows as commands that run alone', async () => {
    const children = [
      `create table c (x integer unsigned, y integer, z integer unsigned,
        foreign key (x) references a (n) on update cascade on delete cascade, foreign key (y) references b (id), foreign key (z) references b (n))`,
      'create table d (x integer, y integer, foreign key (x) references a (id) on delete cascade, foreign key (y) references a (id))',
      'insert into c select id, id ^ 1, id ^ 2 from a where id between 4 and 27',
      'insert into d select id, id ^ 1 from a where id between 4 and 27 and id % 3 = 0',
    ]
    const [batched, alone] = [await startShop(...children), await startShop(...children)]
    let state = Number(process.env['HEADRACE_SEED'] ?? 1)
    const below = (bound: number): number => {
      state = (state * 48_271) % 2_147_483_647
      return state % bound
    }
    for (let first = 4; first < 28; first += 4) {
      const steps = Array.from({ length: 12 }, (): Step => {
        const [name, id, n, kind] = [below(2) === 0 ? 'a' : 'b', first + below(4), first + below(4), below(5)]
        return ({ [name]: rows }) =>
          kind === 0 ? rows.upsert({ id, n }) : kind === 1 ? rows.add(id, { n: 1 }) : kind === 2 ? rows.update(id, { n }) : rows.delete(id)
      })
      expect(await batched.batch(...steps)).toEqual(await alone.alone(...steps))
    }
    for (const query of ['a order by id', 'b order by id', 'c order by y', 'd order by x'].map((from) => `select * from ${from}`))
      expect(await batched.runExternal(query)).toEqual(await alone.runExternal(query))
  })

  it('misses no trigger when the TRIGGER privilege is revoked and granted again', async () => {
    let url = new URL('mysql://unset')
    const { runExternal } = await openDatabase('mariadb', tableSql('a'), 'shop', async (given) => {
      url = new URL(given)
      return given
    })
    url.username = url.pathname.slice(1)
    const account = `${url.username}@'127.0.0.1'`
    await runExternal(`create user ${account}`)
    await runExternal(`grant select, insert, update, delete on ${url.username}.* to ${account}`)
    await runExternal(`/*!80000 grant xa_recover_admin on *.* to ${account} */`)
    await runExternal(`grant trigger on a to ${account}`)
    const shop = await startSteps({ a: table<Row>(mysql('shop', { url: url.href }), 'a').key('id') })
    const costs = collectEvents('headrace:costs')
    const steps: Step[] = [({ a }) => a.update(1, { n: 5 }), async ({ a }) => accept((await a.get(1)).n)]
    expect(await shop.batch(...steps)).toEqual([null, 5])
    expect(JSON.stringify(costs)).not.toContain('TRIGGER privilege')
    await runExternal(`revoke trigger on a from ${account}`)
    expect(await shop.batch(...steps)).toEqual([null, 5])
    await expect.poll(() => JSON.stringify(costs)).toContain('TRIGGER privilege')
    await runExternal('create trigger fixed before update on a for each row set new.n = 7')
    expect(await shop.batch(...steps)).toEqual([null, 7])
    await runExternal(`grant trigger on ${url.username}.* to ${account}`)
    expect(await shop.batch(...steps)).toEqual([null, 7])
  })

  it.each([
    ['the schema', 'login'],
    ['the schema', 'start'],
    ['the server', 'login'],
    ['the server', 'start'],
  ])('misses no trigger when the TRIGGER privilege on %s is granted after the %s', async (scope, moment) => {
    let url = new URL('mysql://unset')
    const { runExternal } = await openDatabase('mariadb', tableSql('a'), 'shop', async (given) => {
      url = new URL(given)
      return given
    })
    const name = url.pathname.slice(1)
    url.username = name
    const account = `${name}@'127.0.0.1'`
    await runExternal(`create user ${account}`)
    // One case also shows that a session keeps its roles.
    const writer = scope === 'the schema' && moment === 'login' ? `${name}_writer` : account
    if (writer !== account) {
      await runExternal(`create role ${writer}`)
      await runExternal(`grant ${writer} to ${account}`)
      await runExternal(`set default role ${writer} /*!80000 to */ /*M! for */ ${account}`)
    }
    await runExternal(`grant select, insert, update, delete on ${name}.* to ${writer}`)
    await runExternal(`/*!80000 grant xa_recover_admin on *.* to ${account} */`)
    await runExternal('create trigger fixed before update on a for each row set new.n = 7')
    const pool = createPool({ uri: url.href, connectionLimit: 3 })
    afterTest(() => pool.end())
    const grant = () => runExternal(`grant trigger on ${scope === 'the schema' ? name : '*'}.* to ${account}`)
    for (const session of await Promise.all([1, 2, 3].map(() => pool.getConnection()))) session.release()
    if (moment === 'login') await grant()
    const shop = await startSteps({ a: table<Row>(mysql('shop', { pool }), 'a').key('id') })
    if (moment === 'start') await grant()
    const steps: Step[] = [({ a }) => a.update(1, { n: 5 }), async ({ a }) => accept((await a.get(1)).n)]
    expect(await shop.batch(async ({ a }) => void (await a.get(1)), ...steps)).toEqual([null, null, 7])
    const isTrusted: Step = async (_, { databases: { database } }) =>
      accept((await runQuery(database, `select ${seesTriggersSql('database()', 'false')} as sees`))[0]?.['sees'])
    if (moment === 'login') expect(await shop.alone(isTrusted)).toEqual([1])
  })
})
