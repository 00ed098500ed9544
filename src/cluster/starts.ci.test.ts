/** Tests nodes that start or stop while home is slow, or while a service that the owner needs is slow. */
import { expect, it, onTestFinished } from 'vitest'
import { skipSuffix } from '../../test/crash/disk.ts'
import { codeOf } from '../../test/support/apps.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { postgresQueue } from '../components/queue/postgres/engine.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../test/support/tcp-proxy.ts'
import { newNodeIdentity } from './node-identity.ts'
import { connectClient, countingApp, createDatabase, nodes, startApp } from '../../test/support/cluster/harness.ts'
import { openApp } from './open-app.ts'

const missing = serverMissing('postgres')

it.skipIf(missing !== null)(
  `a starting node whose queue does not respond lets another node become the owner${skipSuffix(missing)}`,
  async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const direct = await newDatabase('postgres')
    const proxy = await TcpProxy.to(Number(new URL(direct).port))
    onTestFinished(() => proxy.close())
    proxy.hold()
    const silent = new URL(direct)
    silent.port = String(proxy.port)
    const inFront = (queue: string, timeoutMs: number) => ({ queue: postgresQueue({ url: queue, timeoutMs }), queuePartitions: 1 })
    const { app } = countingApp(url, { nodeName: 'a', ...inFront(silent.href, 2_000) })
    onTestFinished(() => app.stop())
    const start = codeOf(app.start())
    await expect.poll(async () => (await client.query('select name from headrace.headrace_node')).rows).toEqual([{ name: 'a' }])
    const b = await startApp(countingApp(url, { nodeName: 'b', ...inFront(direct, 30_000) }))
    expect((await b.app.submit(b.add, { id: 'one' })).status).toBe('committed')
    expect((await client.query('select node, epoch::int from headrace.headrace_home')).rows).toEqual([{ node: 'b', epoch: 1 }])
    expect(await start).not.toBe('nothing')
  },
)

it.skipIf(missing !== null)(
  `a node stops in time while a slow query counts the pending work in home${skipSuffix(missing)}`,
  { timeout: 60_000 },
  async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const a = await startApp(countingApp(url, { nodeName: 'a' }))
    const b = await startApp(countingApp(url, { nodeName: 'b', stopTimeoutMs: 200 }))
    await client.query(`alter table headrace.headrace_event set schema public; alter table headrace_event rename to slow;
    create view headrace.headrace_event as select n, event from slow, pg_sleep(90)`)
    await a.app.stop()
    const home = async (): Promise<unknown> => (await client.query('select node, closed from headrace.headrace_home')).rows[0]
    await expect.poll(home, { timeout: 15_000 }).toEqual({ node: 'b', closed: false })
    await b.app.stop()
  },
)

it.skipIf(missing !== null)(
  `a node that cannot open its query loader at startup leaves no database session open${skipSuffix(missing)}`,
  async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const refuse = (): Promise<never> => Promise.reject(new Error('no readers'))
    const { definition } = countingApp(url).app
    const parts = {
      dataDir: '/nowhere',
      leaveQueue: false,
      previousOwner: null,
      watch: null,
      services: {},
      nodeIdentity: newNodeIdentity(),
      version: '0',
    }
    await expect(openApp({ ...parts, definition, identify: refuse, openLoader: refuse })).rejects.toThrow('no readers')
    const others = `select 1 from pg_stat_activity where datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()`
    await expect.poll(async () => (await client.query(others)).rows).toEqual([])
  },
)

it.skipIf(missing !== null)(
  `an owner can drain even if its own request for ownership reached home late${skipSuffix(missing)}`,
  async () => {
    const url = await createDatabase()
    const a = await startApp(countingApp(url, { nodeName: 'a' }))
    await startApp(countingApp(url, { nodeName: 'b' }))
    const client = await connectClient(url)
    await client.query(`update headrace.headrace_home set successor = 'a'`)
    await expect.poll(() => nodes(a.app)).toHaveLength(2)
    await a.app.link.operations.drain('a', true)
    await expect.poll(async () => (await client.query('select node from headrace.headrace_home')).rows).toEqual([{ node: 'b' }])
  },
)
