import { Redis } from 'ioredis'
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { repeatCount } from '../../../../test/support/tiers.ts'
import type { BusListener, BusMessage, CacheBus } from '../contract.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { type Server, serverMissing, startRedis } from '../../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../../test/support/tcp-proxy.ts'
import type { Cache } from '../cache.ts'
import { assertNoStaleReads } from '../../../../test/support/cache/coherence-harness.ts'
import { createCache } from '../index.ts'
import { redisCacheBus } from './bus.ts'
import { BusAcknowledgements } from './bus-acknowledgements.ts'
import { redisCache } from './store.ts'

const missing = serverMissing('redis')
/**
 * A short trust period, for a node whose trust must expire during the test. A node trusts its in-process cache only for
 * this long after it last renewed its bus membership.
 */
const trustMs = 600
/** A long period for which a node may trust its in-process cache. Delays on a busy machine cannot make this period expire during a test. */
const longTrustMs = 20_000

interface NodeOptions {
  readonly through?: TcpProxy
  readonly trust?: number
  readonly timeoutMs?: number
  /** The part of the Redis URL after the port. */
  readonly path?: string
  readonly client?: Redis
  readonly strict?: boolean
}

/** A test node: its invalidation bus, and the invalidated names and connection events that the node has received. */
interface Node {
  readonly bus: CacheBus
  readonly names: string[]
  readonly events: string[]
  readonly trusts: () => boolean
}

const message = (...names: string[]): BusMessage[] => [
  { namespace: 'main', changes: names.map((name) => ({ kind: 'key', name, version: 1 })) },
]

it('a publisher ignores acknowledgements from an older epoch, and retains those from the current epoch', async () => {
  const lifetime = new Lifetime()
  const waits = new BusAcknowledgements(lifetime)
  onTestFinished(() => lifetime.close())
  const trusting = (...nodes: string[]) => new Map(nodes.map((name) => [name, performance.now() + 60_000]))
  const listed = { needed: 0, until: 0 }
  let over = false
  const wait = waits.until('new', 1, trusting('a'), listed).then(() => {
    over = true
  })
  waits.recordAck('old', 'a', 6)
  await new Promise(setImmediate)
  expect(over).toBe(false)
  waits.recordAck('new', 'a', 1)
  await wait
  waits.recordAck('old', 'b', 6)
  await waits.until('new', 1, trusting('a'), listed)
})

describe.skipIf(missing !== null)(`the cache bus on Redis${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let proxy: TcpProxy
  let admin: Redis
  let prefix = 0
  const open: CacheBus[] = []
  beforeAll(async () => {
    server = await startRedis()
    proxy = await TcpProxy.to(server.port)
    admin = new Redis(server.url)
    // Ignore connection errors, because this client has to reconnect when a test restarts the server.
    admin.on('error', () => {})
  })
  afterEach(async () => {
    proxy.heal()
    for (const bus of open.splice(0)) await bus.close()
    prefix++
  })
  afterAll(async () => {
    admin.disconnect()
    await proxy.close()
    await server.stop()
  })

  async function node({
    through,
    trust = longTrustMs,
    timeoutMs = 20_000,
    path = '',
    client,
    strict = false,
  }: NodeOptions = {}): Promise<Node> {
    const bus = redisCacheBus({
      ...(client ? { client } : { url: `redis://127.0.0.1:${through?.port ?? server.port}${path}` }),
      prefix: `bus${prefix}:`,
      trustMs: trust,
      timeoutMs,
    })
    open.push(bus)
    const names: string[] = []
    const events: string[] = []
    const listener: BusListener = {
      strict,
      apply: ({ changes }) => names.push(...changes.map(({ name }) => name)),
      lost: () => events.push('lost'),
      regained: (missed) => events.push(missed ? 'regained, missed' : 'regained'),
    }
    // Ignore a failed first attempt to join, because the bus keeps retrying.
    await bus.join(listener).catch(() => {})
    await expect.poll(() => events).not.toEqual([])
    return { bus, names, events, trusts: () => performance.now() < bus.trustedUntil() }
  }

  it('resolves `publish` only after every other node has applied the message', async () => {
    const [writer, ...readers] = [await node(), await node(), await node(), await node()]
    for (let round = 0; round < repeatCount({ some: 40, all: 200 }); round++) {
      await writer.bus.publish(message(`k${round}`))
      for (const reader of readers) expect(reader.names.at(-1)).toBe(`k${round}`)
    }
    expect(writer.names).toEqual([])
    expect(readers.every(({ trusts }) => trusts())).toBe(true)
  })

  it('delivers the messages of many publishers to all nodes in the same order', async () => {
    const nodes = [await node(), await node(), await node()]
    const watcher = await node()
    const second = await node()
    await Promise.all(nodes.flatMap(({ bus }, from) => Array.from({ length: 100 }, (_, i) => bus.publish(message(`${from}-${i}`)))))
    expect(watcher.names).toHaveLength(300)
    expect(second.names).toEqual(watcher.names)
    expect(watcher.events).toEqual(['regained, missed'])
  })

  it('serves no value from before a write after the write is acknowledged, with and without a store', async () => {
    const { url } = server
    const open = (shared: boolean): Cache =>
      createCache({
        ...(shared && { store: redisCache({ url, timeoutMs: 20_000 }) }),
        bus: redisCacheBus({ url, prefix: `caches${shared}:`, trustMs: longTrustMs, timeoutMs: 20_000 }),
        storeTimeoutMs: 20_000,
      })
    for (const shared of [true, false]) await assertNoStaleReads([open(shared), open(shared)], true)
  })

  it('ignores foreign messages, and makes a node empty its cache after an unreadable bus message', async () => {
    const [writer, reader] = [await node(), await node()]
    for (const text of ['hello', '', 'a b c\n[]']) {
      await admin.publish(`bus${prefix}:changes`, text)
      await admin.publish(`bus${prefix}:applied:anybody`, text)
    }
    await writer.bus.publish(message('a'))
    expect([reader.names, reader.events]).toEqual([['a'], ['regained, missed']])
    const epoch = await admin.hget(`bus${prefix}:{nodes}`, 'e')
    const number = await admin.hincrby(`bus${prefix}:{nodes}`, 's', 1)
    await admin.publish(`bus${prefix}:changes`, `${epoch} ${number} somebody\n[{`)
    await writer.bus.publish(message('b'))
    expect([reader.names, reader.events]).toEqual([
      ['a', 'b'],
      ['regained, missed', 'regained, missed'],
    ])
  })

  it.each(['/1', '?keyPrefix=other:'])('ignores the messages of an app whose Redis URL ends in %s', async (path) => {
    const [writer, reader] = [await node(), await node()]
    await admin.hset(`bus${prefix}:{nodes}`, 'b', 0)
    await (await node({ path, trust: 100 })).bus.publish(message('theirs'))
    await writer.bus.publish(message('ours'))
    expect([reader.names, reader.events]).toEqual([['ours'], ['regained, missed']])
  })

  it('works with a Redis client that returns numbers as strings', async () => {
    const client = new Redis(server.url, { stringNumbers: true })
    onTestFinished(() => client.disconnect())
    const [writer, reader] = [await node(), await node({ client })]
    await writer.bus.publish(message('a'))
    await reader.bus.publish(message('b'))
    expect([writer.names, reader.names, reader.events]).toEqual([['b'], ['a'], ['regained, missed']])
  })

  it('stops trusting the local cache after the machine was suspended', async () => {
    const { trusts } = await node()
    const date = vi.spyOn(Date, 'now').mockReturnValue(Date.now() + longTrustMs + 1)
    const trusted = trusts()
    date.mockRestore()
    expect(trusted).toBe(false)
  })

  it('keeps a node registered on the server whenever it trusts its cache, even if its deregistration was delayed', async () => {
    const port = await TcpProxy.to(server.port)
    const client = new Redis(port.port, '127.0.0.1')
    onTestFinished(() => port.close().then(() => client.disconnect()))
    // The node's subscription connects to Redis directly, and not through the proxy.
    const listening = new Redis(server.url)
    vi.spyOn(client, 'duplicate').mockReturnValue(listening as never)
    await admin.script('FLUSH')
    const { events } = await node({ client })
    port.hold('up')
    const sent = vi.spyOn(client, 'sendCommand')
    listening.stream.destroy()
    await expect.poll(() => sent.mock.calls.some(([{ name }]) => name === 'evalsha'), { interval: 5 }).toBe(true)
    port.heal()
    await expect.poll(() => events, { interval: 5 }).toHaveLength(3)
    await client.ping()
    expect(await admin.hlen(`bus${prefix}:{nodes}`)).toBe(4)
  })

  it('in strict mode, waits for a node whose trust was granted by a server that has since been replaced', async () => {
    const writer = await node({ trust: trustMs, strict: true })
    const cut = await node({ through: proxy, trust: trustMs })
    proxy.hold()
    const subscribers = String(await admin.call('client', 'list', 'type', 'pubsub'))
    const last = Math.max(...[...subscribers.matchAll(/^id=(\d+)/gm)].map(([, id]) => Number(id)))
    await admin.call('client', 'kill', 'id', last)
    await admin.flushall()
    await writer.bus.publish(message('a'))
    expect(cut.trusts()).toBe(false)
  })

  it('does not wait if there is no other node', async () => {
    const { bus } = await node()
    // Timers do not fire, so any wait lasts until the test times out.
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
    onTestFinished(() => void vi.useRealTimers())
    for (let i = 0; i < 20; i++) await bus.publish(message('a'))
  })

  it('waits for an unreachable node until that node stops trusting its cache, and no longer', async () => {
    const writer = await node({ trust: trustMs })
    const cut = await node({ through: proxy, trust: trustMs })
    proxy.hold()
    for (const name of ['a', 'b']) {
      await writer.bus.publish(message(name))
      expect(cut.trusts()).toBe(false)
    }
    expect(cut.names).toEqual([])
    proxy.heal()
    await expect.poll(() => cut.trusts()).toBe(true)
    expect(cut.events).toContain('lost')
  })

  it('lets a node trust its cache again only after the node has applied all earlier messages', async () => {
    const writer = await node({ trust: trustMs })
    const slow = await node({ through: proxy, trust: trustMs })
    proxy.hold('down')
    await Promise.all(Array.from({ length: 50 }, (_, i) => writer.bus.publish(message(`k${i}`))))
    expect(slow.trusts()).toBe(false)
    proxy.heal()
    await expect.poll(() => slow.trusts(), { interval: 1 }).toBe(true)
    expect(slow.names).toHaveLength(50)
  })

  it('makes a node empty its cache after its connection was cut', async () => {
    const writer = await node({ trust: trustMs })
    const cut = await node({ through: proxy, trust: trustMs })
    const before = cut.events.length
    proxy.cut()
    await expect.poll(() => cut.events.at(-1)).toBe('lost')
    expect(cut.trusts()).toBe(false)
    await writer.bus.publish(message('missed'))
    proxy.heal()
    await expect.poll(() => cut.trusts()).toBe(true)
    expect(cut.events.slice(before).find((event) => event !== 'lost')).toBe('regained, missed')
    expect(cut.names).toEqual([])
    await writer.bus.publish(message('heard'))
    await expect.poll(() => cut.names).toEqual(['heard'])
  })

  it('makes a node empty its cache if a message is missing, even though the connection is intact', async () => {
    const writer = await node()
    const reader = await node()
    // Simulate a lost message by incrementing the server's sequence number without publishing anything.
    await admin.hincrby(`bus${prefix}:{nodes}`, 's', 1)
    await writer.bus.publish(message('a'))
    expect(reader.events).toEqual(['regained, missed', 'regained, missed'])
    expect(reader.names).toEqual(['a'])
  })

  it('starts a new epoch if the server has lost its latest messages, as after a failover to a lagging replica', async () => {
    const writer = await node()
    const reader = await node()
    for (const name of ['a', 'b']) await writer.bus.publish(message(name))
    await admin.hset(`bus${prefix}:{nodes}`, 's', 0)
    await writer.bus.publish(message('c'))
    expect(reader.names).toEqual(['a', 'b', 'c'])
  })

  it("rejects `publish` if the bus is closed while it waits for a node's acknowledgement", async () => {
    const writer = await node()
    await node({ through: proxy })
    proxy.hold()
    const published = writer.bus.publish(message('a')).then(
      () => 'all have it',
      (error) => error.code,
    )
    await expect.poll(() => admin.hget(`bus${prefix}:{nodes}`, 's')).toBe('1')
    await writer.bus.close()
    expect(await published).toBe('engine-unavailable')
  })

  it("resubscribes if the server's sequence number shows that messages are not arriving", async () => {
    const reader = await node({ trust: trustMs })
    await admin.hincrby(`bus${prefix}:{nodes}`, 's', 1)
    await expect.poll(() => reader.events.filter((event) => event === 'regained, missed').length).toBe(2)
    await expect.poll(() => reader.trusts()).toBe(true)
  })

  it('makes a node empty its cache after Redis lost its data, and `publish` still waits for that node', async () => {
    const writer = await node({ trust: 6_000 })
    const reader = await node({ trust: 6_000 })
    await writer.bus.publish(message('a'))
    await admin.flushall()
    await writer.bus.publish(message('b'))
    expect(reader.names).toEqual(['a', 'b'])
    expect(reader.events).toEqual(['regained, missed', 'regained, missed'])
    await expect.poll(() => admin.hlen(`bus${prefix}:{nodes}`)).toBe(5)
  })

  it('does not count a message from before Redis lost its data as an acknowledgement in the new epoch', async () => {
    const [writer, reader] = [await node(), await node({ through: proxy, trust: trustMs, timeoutMs: 1_000 })]
    for (let n = 0; n < 5; n++) await writer.bus.publish(message(`before${n}`))
    const acks: string[] = []
    const listener = new Redis(server.url)
    onTestFinished(() => listener.disconnect())
    listener.on('pmessage', (_pattern, _channel, text: string) => acks.push(text))
    await listener.psubscribe(`bus${prefix}:applied:*`)
    // Hold back the traffic to the reader, so that the last message and the response with the new epoch arrive in the same turn
    // of the event loop.
    proxy.hold('down')
    const last = writer.bus.publish(message('last'))
    const epoch = await admin.hget(`bus${prefix}:{nodes}`, 'e')
    await admin.del(`bus${prefix}:{nodes}`)
    await expect.poll(() => admin.hlen(`bus${prefix}:{nodes}`), { interval: 5 }).toBeGreaterThan(0)
    proxy.heal()
    await expect.poll(() => acks).toHaveLength(1)
    expect(acks[0]).toMatch(`${epoch} 6 `)
    await last
    expect(reader.names.at(-1)).toBe('last')
  })

  it('waits for nodes that Redis no longer lists, for as long as those nodes may trust their caches', async () => {
    const writer = await node({ trust: trustMs })
    const cut = await node({ through: proxy, trust: trustMs })
    proxy.hold()
    await admin.flushall()
    await writer.bus.publish(message('a'))
    expect(cut.trusts()).toBe(false)
  })

  it('fails within its timeout while Redis is paused, and recovers automatically', async () => {
    const writer = await node({ timeoutMs: 300 })
    const reader = await node({ trust: trustMs })
    server.pause()
    await expect(writer.bus.publish(message('a'))).rejects.toMatchObject({
      code: 'engine-timeout',
      message: expect.stringContaining('within 300 ms'),
    })
    await expect.poll(() => reader.trusts()).toBe(false)
    server.resume()
    await expect.poll(() => reader.trusts()).toBe(true)
    const publishAndReceive = () =>
      writer.bus.publish(message('b')).then(
        () => reader.names.at(-1),
        () => 'not yet',
      )
    await expect.poll(publishAndReceive).toBe('b')
  })

  it('recovers after Redis is killed and restarted', async () => {
    const nodes = [await node(), await node()]
    await server.restart({ hard: true })
    await expect.poll(() => nodes.every(({ trusts }) => trusts())).toBe(true)
    for (const { events } of nodes) expect(events).toEqual(['regained, missed', 'lost', 'regained, missed'])
    await nodes[0]?.bus.publish(message('after'))
    expect(nodes[1]?.names).toEqual(['after'])
  })
})
