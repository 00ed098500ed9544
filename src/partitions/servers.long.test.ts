/** Runs several nodes of an app with partitions in this process, on PostgreSQL. `test/partitions` does so with real processes and faults. */
import { describe, expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../test/crash/disk.ts'
import { codeOf, errorOf } from '../../test/support/apps.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { connectClient } from '../../test/support/cluster/harness.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { postgres } from '../databases/postgres/database.ts'
import { type App, accept, command, defineApp, table } from '../entries/index.ts'
import { TcpProxy } from '../../test/support/tcp-proxy.ts'
import { accountIn, bank, bankDatabase, start } from '../../test/support/partitions/bank.ts'
import { freezeFor, useSteppedClock } from '../../test/support/stepped-clock.ts'
import { pause } from '../std/async/backoff.ts'

const loads = async (app: App): Promise<number[]> =>
  (await app.link.operations.nodes()).map(({ partitions = [] }) => partitions.length).sort()
const refusalOf = async ({ app }: { readonly app: App }): Promise<string> => (await errorOf(app.start())).message

async function schemasIn(url: string): Promise<string[]> {
  const { rows } = await (await connectClient(url)).query("select nspname from pg_namespace where nspname like 'headrace%' order by 1")
  return rows.map(({ nspname }) => nspname)
}

const byAccount = { input: z.object({ account: z.string() }), key: ({ account }: { account: string }) => account, partitionBy: 'account' }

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
      const problemOfShard = async () => (await operations.partitions())?.[shard]?.problem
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

  it('the last ready node cannot be drained, and a node that has lost a shard cannot be resumed', async () => {
    const [near, far] = [await bankDatabase(), await bankDatabase()]
    const proxy = await TcpProxy.to(Number(new URL(far).port))
    onTestFinished(() => proxy.close())
    const { operations } = (await start(bank([near, far], { nodeName: 'a' }))).app.link
    const b = await start(bank([near, far.replace(/:\d+\//, `:${proxy.port}/`)], { nodeName: 'b' }))
    await expect.poll(() => loads(b.app)).toEqual([1, 1])
    await operations.drain('b', true)
    await expect.poll(async () => (await operations.nodes()).map(({ state }) => state), { interval: 1 }).toContain('draining')
    expect(await codeOf(operations.drain('a', true))).toBe('node-alone')
    await expect.poll(() => loads(b.app)).toEqual([0, 2])
    proxy.cut()
    const resume = async (): Promise<string> => {
      const code = await codeOf(operations.drain('b', false))
      await operations.drain('b', true)
      return code
    }
    await expect.poll(resume).toBe('engine-unavailable')
  })

  it('a node whose tables do not fit the shards does not start, although other nodes run all partitions', async () => {
    const urls = [await bankDatabase(), await bankDatabase()]
    await start(bank(urls))
    const misspelled = table<{ id: string }>(postgres('bank', { urls }), 'acount').key('id')
    const commands = [command('deposit', { ...byAccount, tables: { misspelled }, run: () => accept() })]
    expect(await codeOf(start({ app: defineApp({ name: 'bank', commands }) }))).toBe('table-invalid')
  })

  it('a schedule fires each time once, while two versions of the app give it inputs for different partitions', async () => {
    const url = await bankDatabase()
    const fired: number[] = []
    const startWith = (account: string) => {
      const databases = { shop: postgres('bank', { url }) }
      const tick = command('tick', { ...byAccount, databases, run: ({ dueAt }) => accept(fired.push(dueAt as number)) })
      const schedules = { tick: { cron: '* * * * * *', command: tick, input: { account } } }
      return start({ app: defineApp({ name: 'bank', commands: [tick], partitions: 2, schedules }) })
    }
    await startWith(accountIn(0, 2))
    const { app } = await startWith(accountIn(1, 2))
    await expect.poll(() => loads(app)).toEqual([1, 1])
    fired.length = 0
    await expect.poll(() => new Set(fired).size).toBeGreaterThanOrEqual(3)
    expect(fired).toEqual([...new Set(fired)])
  })

  it('a command does not fail because others insert and delete a row that it has read as missing', async () => {
    const url = await bankDatabase()
    const other = await connectClient(url)
    const accounts = table<{ id: string; balance: number; last: number }>(postgres('bank', { url }), 'account').key('id')
    let races = 4
    const open = command('open', {
      ...byAccount,
      tables: { accounts },
      async run({ tables }) {
        if (races < 4) await other.query('delete from account')
        const row = await tables.accounts.get('shared')
        if (row === null && races-- > 0) await other.query("insert into account values ('shared', 0, 0)")
        tables.accounts.upsert({ id: 'shared', balance: 1, last: 0 })
        return accept()
      },
    })
    const { app } = await start({ app: defineApp({ name: 'bank', commands: [open], partitions: 2 }) })
    expect([(await app.submit(open, { account: 'a' })).status, races]).toEqual(['committed', -1])
  })

  it('a stop ends within stopTimeoutMs, although a handler never returns', async () => {
    useSteppedClock()
    const [databases, running, released] = [
      { shop: postgres('bank', { url: await bankDatabase() }) },
      Promise.withResolvers<void>(),
      Promise.withResolvers<void>(),
    ]
    onTestFinished(() => released.resolve())
    const run = () => {
      running.resolve()
      return released.promise.then(() => accept())
    }
    const hang = command('hang', { ...byAccount, databases, timeoutMs: 60_000, run })
    const { app } = await start({ app: defineApp({ name: 'bank', commands: [hang], partitions: 2, stopTimeoutMs: 8_000 }) })
    const sent = codeOf(app.submit(hang, { account: 'a' }))
    await running.promise
    const startedAt = performance.now()
    const stopped = app.stop()
    // Skip the first half of the timeout, in which the node waits for the command.
    await pause(100)
    freezeFor(3_900)
    await Promise.all([stopped, sent])
    // The bound allows for a busy machine. With the full timeout for the partitions, the stop would take 12 seconds.
    expect(performance.now() - startedAt).toBeLessThan(11_500)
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
