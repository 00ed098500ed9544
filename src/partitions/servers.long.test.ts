/** Runs several nodes of an app with partitions in this process, on PostgreSQL. `test/partitions` does so with real processes and faults. */
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../test/crash/disk.ts'
import { errorOf } from '../../test/support/apps.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { connectClient } from '../cluster/test-support/harness.ts'
import { serverMissing } from '../dev-servers/test-support/servers.ts'
import type { App } from '../index.ts'
import { accountIn, bank, bankDatabase, start } from './test-support/bank.ts'

const loads = async (app: App): Promise<number[]> =>
  (await app.link.operations.nodes()).map(({ partitions = [] }) => partitions.length).sort()
const refusalOf = async ({ app }: { readonly app: App }): Promise<string> => (await errorOf(app.start())).message

async function schemasIn(url: string): Promise<string[]> {
  const { rows } = await (await connectClient(url)).query("select nspname from pg_namespace where nspname like 'headrace%' order by 1")
  return rows.map(({ nspname }) => nspname)
}

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`partitions in PostgreSQL${skipSuffix(missing)}`, () => {
  it('nodes that start together agree on one layout, and a cached result is dropped when any partition invalidates it', async () => {
    const url = await bankDatabase()
    const [a, b] = await Promise.all([start(bank(url)), start(bank(url))])
    await expect.poll(() => loads(a.app)).toEqual([2, 2])
    for (let round = 1; round <= 3; round++)
      for (const account of [0, 1, 2, 3].map((index) => accountIn(index, 4))) {
        await a.app.submit(a.deposit, { account, amount: 1 })
        expect([await a.app.query(a.balance, { account }), await b.app.query(b.balance, { account })]).toEqual([round, round])
      }
  })

  it.each([
    ['set default_transaction_read_only = on', 'reset default_transaction_read_only'],
    ['allow_connections false', 'allow_connections true'],
  ])('a node starts while a shard has "%s", and joins that shard later', async (restrict, release) => {
    const [a, b] = [await bankDatabase(), await bankDatabase()]
    await (await start(bank([a, b]))).app.stop()
    const admin = await connectClient(a)
    await admin.query(`alter database ${new URL(b).pathname.slice(1)} ${restrict}`)
    const { app, deposit } = await start(bank([a, b]))
    const depositIn = (index: number): Promise<unknown> => app.submit(deposit, { account: accountIn(index, 2), amount: 1 })
    expect(await depositIn(0)).toMatchObject({ status: 'committed' })
    await admin.query(`alter database ${new URL(b).pathname.slice(1)} ${release}`)
    expect(await depositIn(1)).toMatchObject({ status: 'committed' })
  })

  it('a node that is drained while a shard is unavailable stays drained when the shard is back', async () => {
    const urls = [await bankDatabase(), await bankDatabase()]
    const [{ app }] = await Promise.all([start(bank(urls)), start(bank(urls, { nodeName: 'drained' }))])
    const { operations } = app.link
    const admin = await connectClient(await newDatabase('postgres'))
    const stateOfNode = async () => (await operations.nodes()).find(({ name }) => name === 'drained')?.state
    for (const [shard, url] of urls.entries()) {
      const database = new URL(url).pathname.slice(1)
      const problemOfShard = async () => (await operations.partitions())[shard]?.problem
      await expect.poll(() => loads(app)).toEqual([1, 1])
      await admin.query(`alter database ${database} allow_connections false`)
      await admin.query('select pg_terminate_backend(pid) from pg_stat_activity where datname = $1', [database])
      await expect.poll(problemOfShard).toContain('does not accept writes')
      await operations.drain('drained', true)
      expect((await errorOf(operations.drain('drained', false))).message).toContain(`Shard ${shard} is unavailable`)
      await admin.query(`alter database ${database} allow_connections true`)
      await expect.poll(problemOfShard).toBeNull()
      await expect.poll(() => loads(app)).toEqual([0, 2])
      expect(await stateOfNode()).toBe('draining')
      await operations.drain('drained', false)
    }
  })

  it('a start that does not fit shared tables is refused with the remedy, and creates nothing', async () => {
    const [url, plain, unused] = [await bankDatabase(), await bankDatabase(), await bankDatabase()]
    for (const fixture of [bank(url, { partitions: 2 }), bank(plain, { partitions: 1 })]) await (await start(fixture)).app.stop()
    expect(await refusalOf(bank(url, { partitions: 3 }))).toContain('Set partitions: 2, or run: headrace partitions set 3')
    expect(await refusalOf(bank(url, { partitions: 2, partitionBy: 'tenant' }))).toContain('Restore partitionBy')
    expect(await refusalOf(bank(url, { partitions: undefined, partitionBy: undefined }))).toContain('has partitions in')
    expect(await refusalOf(bank(url, { name: 'other' }))).toContain("is the home of the app 'bank'")
    expect(await refusalOf(bank(plain))).toContain('Run: headrace partitions set 4')
    expect(await refusalOf(bank(unused, { partitions: 256 }))).toContain('Raise max_connections')
    expect(await schemasIn(url)).toEqual(['headrace', 'headrace_g1_p0', 'headrace_g1_p1'])
    expect([await schemasIn(plain), await schemasIn(unused)]).toEqual([['headrace'], ['headrace']])
  })

  it('a start that does not fit the shards is refused with the remedy, and creates nothing', async () => {
    const [a, b, unused] = [await bankDatabase(), await bankDatabase(), await bankDatabase()]
    const alias = `${a}${a.includes('?') ? '&' : '?'}application_name=alias`
    expect(await refusalOf(bank([a, b, alias]))).toContain('is the same database as shard 0')
    expect(await schemasIn(a)).toEqual(['headrace'])
    await (await start(bank([a, b]))).app.stop()
    expect(await refusalOf(bank([b, a]))).toContain('back into their original order')
    expect(await refusalOf(bank([a, unused]))).toContain('Correct its URL')
    expect(await refusalOf(bank([a, b, unused]))).toContain('The number of shards is fixed')
    expect(await refusalOf(bank(a, { partitions: 2 }))).toContain('is shard 0 of the app. Use urls')
    expect(await schemasIn(unused)).toEqual(['headrace'])
  })
})
