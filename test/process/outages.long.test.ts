/** Tests how the processes of a node behave when their database stops responding, or comes back without its most recent batches. */
import { fileURLToPath } from 'node:url'
import { describe, expect, it, onTestFinished } from 'vitest'
import { connectClient } from '../support/cluster/harness.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { TcpProxy } from '../support/tcp-proxy.ts'
import { type Node, post, startNode } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { partsOf } from './processes.ts'
import { temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

const app = fileURLToPath(new URL('postgres-app.mjs', import.meta.url))

/** Starts a node that reaches a new home database through a TCP proxy, so that a test can interrupt the connection. */
async function startBehindProxy(): Promise<{
  node: Node
  proxy: TcpProxy
  url: string
  owner(): number | undefined
  add(id: string): Promise<number>
}> {
  const url = await newDatabase('postgres')
  const participant = await postgres('notes', { url, schema: 'create table note (id text primary key, n bigint not null)' }).connect()
  await participant.migrate()
  await participant.close()
  const through = new URL(url)
  const proxy = await TcpProxy.to(Number(through.port))
  onTestFinished(() => proxy.close())
  through.port = String(proxy.port)
  const node = await startNode(app, temporaryFolder(), [], { environment: { NOTES_URL: through.href } })
  onTestFinished(async () => void (await node.stop('SIGKILL')))
  const add = async (id: string): Promise<number> => (await post(node.url, 'note.add', id, {})).status
  return { node, proxy, url, add, owner: () => partsOf(node.child.pid as number, 'owner')[0] }
}

const missing = serverMissing('postgres')
describe.skipIf(missing !== null)(`the owner process${skipSuffix(missing)}`, () => {
  it('is not treated as hung while it waits for a database that is unresponsive or unreachable', async () => {
    const { proxy, owner, add } = await startBehindProxy()
    expect(await add('first')).toBe(200)
    const first = owner()
    const outage = async (id: string, begin: () => void): Promise<void> => {
      begin()
      const response = add(id)
      // Wait longer than the handler timeout plus the time by which a heartbeat may be late.
      await pause(1_500)
      proxy.heal()
      if ((await response) !== 200) await expect.poll(() => add(id), { timeout: 20_000 }).toBe(200)
    }
    await outage('silent', () => proxy.hold())
    await outage('away', () => proxy.cut())
    expect(owner()).toBe(first)
  })

  it('logs the batches that the previous owner process acknowledged and that the database has since lost', async () => {
    const { node, proxy, url, owner, add } = await startBehindProxy()
    const client = await connectClient(url)
    for (const id of ['1', '2', '3', '4']) expect(await add(id)).toBe(200)
    proxy.cut()
    process.kill(owner() as number, 'SIGKILL')
    const { rows } = await client.query('update headrace.headrace_home set batch = batch - 3 returning batch::int')
    proxy.heal()
    const [lostFrom, lostTo] = [rows[0].batch + 1, rows[0].batch + 3]
    expect(JSON.parse(await node.line(/has lost batches/))).toMatchObject({ database: 'notes', lostFrom, lostTo })
    await expect.poll(() => add('5'), { timeout: 20_000 }).toBe(200)
  })
})
