/** Tests real nodes with a command queue when the owner loses its database sessions to home. Each failover takes seconds of real time. */
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { postgres, postgresQueue } from '../../entries/postgres.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import { connectClient, countingApp, createDatabase, nodes, startApp } from '../../../test/support/cluster/harness.ts'
import { pause } from '../../std/async/backoff.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { CommandPartition } from './command-partition.ts'

/**
 * Creates a PostgreSQL role for one owner, so that a test can limit and terminate only that owner's sessions. The
 * returned `client` does not use the new role.
 */
async function withOwnRole(url: string) {
  const [client, own] = [await connectClient(url), new URL(url)]
  const role = `owner_of_${own.pathname.slice(1)}`
  await client.query(`create role ${role} login in role ${own.username}`)
  own.username = role
  return { client, role, ownUrl: own.href }
}

const missing = serverMissing('postgres')
describe.skipIf(missing !== null)(`an owner whose heartbeats do not reach home${skipSuffix(missing)}`, () => {
  it.each(['hold', 'cut'] as const)(
    'releases the queued commands to the next owner when its connection to home fails: %s',
    async (fault) => {
      const [url, queueUrl] = [await createDatabase(), await newDatabase('postgres')]
      const home = await TcpProxy.to(Number(new URL(url).port))
      onTestFinished(() => home.close())
      const throughProxy = Object.assign(new URL(url), { hostname: '127.0.0.1', port: String(home.port) }).href
      const options = () => ({
        queue: postgresQueue({ url: queueUrl }),
        queuePartitions: 1,
        queueLeaseTtlMs: 600_000,
        stopTimeoutMs: 1_000,
      })
      const first = await startApp(countingApp(throughProxy, { ...options(), nodeName: 'a' }))
      const { app, add } = await startApp(countingApp(url, { ...options(), nodeName: 'b' }))
      await expect.poll(() => nodes(app)).toHaveLength(2)
      await app.submit(add, { id: 'one' })
      home[fault]()
      expect(await app.submit(add, { id: 'one' })).toMatchObject({ result: { n: 2 } })
      const owner = (await (await connectClient(url)).query('select node from headrace.headrace_home')).rows
      expect(owner).toEqual([{ node: 'b' }])
      home.heal()
      expect(await first.app.submit(first.add, { id: 'one' })).toMatchObject({ result: { n: 3 } })
    },
  )

  it.each(['connection limit 0', 'set default_transaction_read_only = on'])(
    'also releases the queued commands when its sessions cannot write: %s',
    async (change) => {
      const [url, queueUrl] = [await createDatabase(), await newDatabase('postgres')]
      const { client, role, ownUrl } = await withOwnRole(url)
      const options = () => ({ queue: postgresQueue({ url: queueUrl }), queuePartitions: 1, stopTimeoutMs: 1_000 })
      await startApp(countingApp(ownUrl, { ...options(), nodeName: 'a' }))
      const { app, add } = await startApp(countingApp(url, { ...options(), nodeName: 'b' }))
      await app.submit(add, { id: 'one' })
      await client.query(`alter role ${role} ${change}`)
      await client.query(`select pg_terminate_backend(pid) from pg_stat_activity where usename = '${role}'`)
      expect(await app.submit(add, { id: 'one' })).toMatchObject({ result: { n: 2 } })
    },
  )

  it('keeps its partitions while home responds', async () => {
    const url = await createDatabase()
    const inFront = { queue: postgresQueue({ url }), queuePartitions: 1 }
    const { app, add } = await startApp(countingApp(url, inFront))
    const releaseLease = vi.spyOn(CommandPartition.prototype, 'releaseLease')
    onTestFinished(() => releaseLease.mockRestore())
    await (await connectClient(url)).query(`
    create function crowded() returns trigger language plpgsql as 'begin raise too_many_connections; end';
    create trigger crowded before insert or update on headrace.headrace_node execute function crowded()`)
    await pause(3_500)
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ result: { n: 1 } })
    expect(releaseLease).not.toHaveBeenCalled()
  })

  it('keeps its partitions while its batches use the only remaining session', async () => {
    const { client, role, ownUrl } = await withOwnRole(await createDatabase())
    const work = command('work', {
      input: z.object({ endsOthers: z.boolean() }),
      key: () => 'one',
      databases: { counters: postgres('counters', { url: ownUrl }) },
      async run({ input, databases }) {
        await pause(100)
        if (!input.endsOthers) return accept(null)
        await client.query(`alter role ${role} connection limit 0`)
        const [self] = await databases.counters.sql`select pg_backend_pid() as pid`
        await client.query('select pg_terminate_backend(pid) from pg_stat_activity where usename = $1 and pid <> $2', [role, self?.['pid']])
        return accept(null)
      },
    })
    const queue = postgresQueue({ url: await newDatabase('postgres') })
    const { app } = await startApp({
      app: defineApp({
        name: 'crowded',
        commands: [work],
        queue,
        queuePartitions: 1,
        batchCommandsMax: 1,
        handlerTimeoutMs: 30_000,
        stopTimeoutMs: 1_000,
      }),
    })
    const releaseLease = vi.spyOn(CommandPartition.prototype, 'releaseLease')
    onTestFinished(() => releaseLease.mockRestore())
    const outcomes = await Promise.all(Array.from({ length: 35 }, (_, n) => app.submit(work, { endsOthers: n === 0 })))
    expect(outcomes.filter(({ status }) => status !== 'committed')).toEqual([])
    expect(releaseLease).not.toHaveBeenCalled()
  })
})
