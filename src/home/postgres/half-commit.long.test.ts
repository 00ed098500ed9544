/**
 * Tests a commit that the server receives only in part, because the network fails just before the end of the message.
 * The server keeps the session open, and that session holds a lock on home.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { describe, expect, it, onTestFinished } from 'vitest'
import { nodeInfo } from '../../../test/support/cluster/node-info.ts'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { postgres } from '../../databases/postgres/database.ts'
import type { HomeOptions } from '../contract.ts'
import { entryOf, outcomeOf, recordOf } from '../../../test/support/home/harness.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import type { SharedHome } from '../cluster-contract.ts'
import { shareHome } from '../open.ts'
import { type DatabaseStore, opened, store } from '../../../test/support/home/postgres/homes.ts'

const missing = serverMissing('postgres')
/** The size in bytes of the last two protocol messages: Execute for the COMMIT, and Sync. */
const endBytes = 15

/**
 * Starts a proxy that cuts off the end of the first message containing the text given to `breakAt`. After that, the
 * proxy forwards nothing on that connection, or on any connection if `all` is true.
 */
async function truncatingProxy(at: DatabaseStore, all: boolean) {
  let text: string | null = null
  let isBroken = false
  const lost = new Set<Socket>()
  const server = createServer((near) => {
    const far = connect(Number(new URL(at.url).port), '127.0.0.1')
    const isLost = (): boolean => lost.has(near) || (all && isBroken)
    near.on('data', (chunk: Buffer) => {
      if (isLost()) return
      const breaks = text !== null && chunk.includes(text)
      far.write(breaks ? chunk.subarray(0, -endBytes) : chunk)
      if (!breaks) return
      text = null
      isBroken = true
      lost.add(near)
      near.resetAndDestroy()
    })
    far.on('data', (chunk) => isLost() || near.write(chunk))
    for (const socket of [near, far]) socket.on('error', () => {})
    onTestFinished(() => void [near, far].map((socket) => socket.destroy()))
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  onTestFinished(() => void server.close())
  const url = new URL(at.url)
  url.port = String((server.address() as AddressInfo).port)
  return {
    url: url.href,
    breakAt(where: string) {
      text = where
    },
    /** Resolves when the message has been cut off, so that the server is waiting for the rest. */
    broken: () => expect.poll(() => isBroken, { interval: 5 }).toBe(true),
  }
}

describe.skipIf(missing !== null)(`a commit that the server has received only in part${skipSuffix(missing)}`, () => {
  it('blocks the next owner from opening home for only a few seconds', async () => {
    const at = await store()
    const proxy = await truncatingProxy(at, true)
    const home = await at.openWith({ statementTimeoutMs: 1_000 }, { url: proxy.url, connectTimeoutMs: 5_000 })
    proxy.breakAt('update headrace.headrace_home')
    void codeOf(home.append([entryOf(1)]))
    await proxy.broken()
    const next = await opened(at.openWith({ databaseWaitMs: 0 }))
    expect((await next.counts()).waiting).toBe(0)
    await next.append([entryOf(1)])
    void home.close()
  })

  it('blocks another node from taking over home for only a few seconds', async () => {
    const at = await store()
    const proxy = await truncatingProxy(at, true)
    const home = await at.openWith({ statementTimeoutMs: 1_000 }, { url: proxy.url, connectTimeoutMs: 5_000 })
    const batch = await home.begin(['left'], [])
    await batch.database('left').insertMany('item', [{ id: 'lost', n: 1, note: null }])
    proxy.breakAt('update headrace.headrace_home')
    void codeOf(batch.commit(recordOf({ outcomes: [outcomeOf(entryOf(1))] })))
    await proxy.broken()
    const options: HomeOptions = {
      app: 'unit',
      dataDir: '.',
      databases: [postgres('left', { url: at.url })],
      home: 'left',
      databaseWaitMs: 0,
      statementTimeoutMs: 5_000,
      outcomeRetentionMs: 60_000,
      queue: { name: null, leave: false },
    }
    const node = (await shareHome(options, { name: 'b', life: 'b' })) as SharedHome
    onTestFinished(() => node.close())
    await node.join(nodeInfo)
    await opened(node.open(options, await node.heartbeat(nodeInfo)))
    expect(await at.items('left')).toEqual([])
    void home.close()
  })

  it('blocks the owner that sent it for only a few seconds', async () => {
    const at = await store()
    const proxy = await truncatingProxy(at, false)
    const home = await opened(at.openWith({}, { url: proxy.url }))
    proxy.breakAt('update headrace.headrace_home')
    expect(await codeOf(home.append([entryOf(1)]))).toBe('engine-unavailable')
    await home.append([entryOf(1)])
    expect((await home.counts()).waiting).toBe(1)
  })

  it('does not block other nodes for long if it was the commit of a takeover', async () => {
    const at = await store()
    await (await at.open()).close()
    const proxy = await truncatingProxy(at, true)
    proxy.breakAt('successor = null')
    const lost = codeOf(at.openWith({ databaseWaitMs: 0 }, { url: proxy.url, connectTimeoutMs: 5_000 }))
    await proxy.broken()
    await opened(at.openWith({ databaseWaitMs: 0 }))
    expect(await lost).not.toBe('nothing')
  })
})
