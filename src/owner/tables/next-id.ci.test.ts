/** Tests that `nextId` reserves its ids on the database servers. */
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { table } from '../../entries/index.ts'
import {
  autoIncrementSchema,
  declarationsOf,
  idsOf,
  keeps,
  nextIdOn,
  rejects,
  usesOfId,
} from '../../../test/support/owner/tables/next-id-conformance.ts'

const missing = serverMissing('mariadb')

describe.skipIf(missing !== null)(`on mariadb${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
  nextIdOn('mariadb')

  it('gives different ids to two owners that share the database, above the counter of AUTO_INCREMENT', async () => {
    const { handle } = await openDatabase('mariadb', 'create table line (id integer auto_increment primary key) auto_increment = 100')
    const tables = { line: table<{ id: number }>(handle, 'line').key('id') }
    const owners = [await startSteps(tables, { name: 'one' }), await startSteps(tables, { name: 'two' })]
    const results: unknown[] = []
    for (const form of ['alone', 'batch', 'alone', 'batch'] as const)
      results.push(...(await Promise.all(owners.map((owner) => owner[form](rejects, keeps, rejects)))).flat())
    expect(new Set(idsOf(results).filter((id) => id >= 100)).size).toBe(24)
  })

  it("leaves another program's row unchanged if AUTO_INCREMENT gave it the reserved id", async () => {
    const { handle, runExternal } = await openDatabase('mariadb', autoIncrementSchema('mariadb'))
    const shop = await startSteps(declarationsOf(handle))
    for (const form of ['batch', 'alone'] as const) {
      for (const [name, use] of Object.entries(usesOfId)) {
        let taken: unknown
        const step: Step = async ({ line }) => {
          const id = await line.nextId()
          while (taken === undefined) {
            await runExternal('insert into line (n) values (100)')
            taken = (await runExternal(`select id from line where id = ${id}`))[0]?.['id']
          }
          await use(line, id)
        }
        expect([await shop[form](step), await runExternal(`select n from line where id = ${taken}`)], name).toEqual([[null], [{ n: 100 }]])
      }
    }
  })

  it("leaves another program's row with a composite key unchanged, and needs a unique index to notice such a row", async () => {
    const create = (name: string, index: string): string =>
      `create table ${name} (shop integer, id integer auto_increment, n integer, primary key (shop, id), ${index} (id))`
    const { handle, runExternal } = await openDatabase('mariadb', `${create('line', 'unique')}; ${create('loose', 'key')}`)
    const shop = await startSteps({ line: table(handle, 'line').key('shop', 'id'), loose: table(handle, 'loose').key('shop', 'id') })
    for (const method of ['upsert', 'update']) {
      let taken: unknown
      const step: Step = async ({ line }) => {
        const id = await line.nextId()
        while (taken === undefined) {
          await runExternal('insert into line (shop, n) values (70, 100)')
          taken = (await runExternal(`select id from line where id = ${id}`))[0]?.['id']
        }
        if (method === 'upsert') line.upsert({ shop: 70, id, n: 1 })
        else line.update({ shop: 70, id }, { n: 1 })
      }
      expect([await shop.batch(step), await runExternal(`select n from line where id = ${taken}`)], method).toEqual([[null], [{ n: 100 }]])
    }
    expect(await shop.batch(({ loose }) => loose.nextId())).toEqual([expect.stringContaining("needs a unique index on 'id' alone")])
  })

  it('skips the first id that another owner has reserved', async () => {
    const { handle, runExternal } = await openDatabase('mariadb', autoIncrementSchema('mariadb'))
    const [one, two] = [
      await startSteps(declarationsOf(handle), { name: 'one' }),
      await startSteps(declarationsOf(handle), { name: 'two' }),
    ]
    expect(await one.batch(({ appended }) => appended.insert({ code: 1 }))).toEqual([null])
    expect(await two.batch(keeps, keeps)).toEqual([2, 3])
    expect(await one.batch(({ appended }) => appended.insert({ code: 2 }))).toEqual([null])
    expect(await two.batch(keeps)).toEqual([5])
    expect(await one.batch(({ appended }) => appended.insert({ id: 0, code: 3 }))).toEqual([null])
    expect(await runExternal('select id from line order by id')).toEqual([{ id: 1 }, { id: 4 }, { id: 6 }])
  })
})

const postgresMissing = serverMissing('postgres')

describe.skipIf(postgresMissing !== null)(`on postgres${skipSuffix(postgresMissing)}`, { timeout: 60_000 }, () => {
  it('gives ids for the identity column of a partitioned table, without a fallback', async () => {
    const { handle, runExternal } = await openDatabase(
      'postgres',
      `create table line (id bigint generated always as identity, at timestamptz, n integer, primary key (at, id)) partition by range (at);
        create table line_rest partition of line default`,
    )
    const shop = await startSteps({ line: table(handle, 'line', { triggersSet: [] }).key('at', 'id') })
    let runs = 0
    const create: Step = async ({ line }) => {
      runs += 1
      line.insert({ at: new Date('2030-01-01'), id: await line.nextId(), n: runs })
    }
    expect([await shop.batch(create, create, create), runs]).toEqual([[null, null, null], 3])
    expect(await runExternal('select id::int from line order by id')).toEqual([{ id: 1 }, { id: 2 }, { id: 3 }])
  })

  it('refuses a sequence for as long as it has CYCLE', async () => {
    const { handle, runExternal } = await openDatabase('postgres', 'create table line (id serial primary key)')
    const shop = await startSteps({ line: table<{ id: number }>(handle, 'line').key('id') })
    expect(await shop.batch(keeps)).toEqual([1])
    await runExternal('alter sequence line_id_seq cycle')
    const refusal = expect.stringMatching(/table-invalid.*ALTER SEQUENCE public.line_id_seq NO CYCLE/)
    expect(await shop.batch(keeps, ({ line }) => line.insert({ id: 1 }))).toEqual([refusal, null])
    expect(await shop.alone(keeps)).toEqual([refusal])
    await runExternal('alter sequence line_id_seq no cycle')
    expect(await shop.batch(keeps)).toEqual([expect.any(Number)])
  })
})
