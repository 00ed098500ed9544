/**
 * Tests that the locks, the cache and the cache bus reconnect to Redis after a failover behind one address, an
 * unresponsive connection, or a slow or refused subscription.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { Redis } from 'ioredis'
import { describe, expect, it, type TestContext, vi } from 'vitest'
import { createCache } from '../../components/cache/index.ts'
import { redisCacheBus } from '../../components/cache/redis/bus.ts'
import { redisCache } from '../../components/cache/redis/store.ts'
import { createLocks } from '../../components/lock/index.ts'
import { redisLocks } from '../../components/lock/redis/engine.ts'
import { pause } from '../../std/async/backoff.ts'
import { serverMissing, startRedis } from '../../../test/support/dev-servers/servers.ts'

const missing = serverMissing('redis')
const until = <T>(holds: () => T | Promise<T>) => vi.waitFor(holds, { timeout: 40_000, interval: 20 })

async function redis({ onTestFinished }: TestContext) {
  const server = await startRedis()
  const admin = new Redis(server.url).on('error', () => {})
  onTestFinished(async () => {
    admin.disconnect()
    await server.stop()
  })
  return { port: server.port, url: server.url, admin }
}

/**
 * Starts a proxy that acts as a stable address for Redis. When the test changes the target port, existing connections
 * stay with the old server.
 */
async function addressOf({ onTestFinished }: TestContext, port: number) {
  const sockets = new Set<Socket>()
  const proxy = { port, subscribeDelayMs: 0 }
  const server = createServer((client) => {
    const target = connect(proxy.port, '127.0.0.1')
    for (const socket of [client, target]) {
      sockets.add(socket)
      socket.on('error', () => {}).on('close', () => [client.destroy(), target.destroy()])
    }
    target.on('data', (piece) => client.write(piece))
    client.on('data', (piece) => {
      if (/subscribe/i.test(String(piece))) setTimeout(() => target.write(piece), proxy.subscribeDelayMs)
      else target.write(piece)
    })
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  onTestFinished(() => {
    server.close()
    for (const socket of sockets) socket.destroy()
  })
  const dropTraffic = (): void => {
    for (const socket of sockets) socket.removeAllListeners('data')
  }
  return { url: `redis://127.0.0.1:${(server.address() as AddressInfo).port}`, proxy, dropTraffic }
}

function join(context: TestContext, url: string) {
  const bus = redisCacheBus({ url, timeoutMs: 300 })
  context.onTestFinished(() => bus.close())
  bus.join({ apply: () => {}, lost: () => {}, regained: () => {} }).catch(() => {})
  return { trusts: () => until(() => expect(bus.trustedUntil()).toBeGreaterThan(performance.now())) }
}

describe.skipIf(missing !== null)(`a Redis client${missing === null ? '' : ` (${missing})`}`, () => {
  it('follows a failover behind one address, and moves its subscription to the new primary', async (context) => {
    const [old, next] = await Promise.all([redis(context), redis(context)])
    const { url, proxy } = await addressOf(context, old.port)
    const locks = createLocks(redisLocks({ url, timeoutMs: 20_000 }), { ttlMs: 60_000, waitMs: 30_000 })
    context.onTestFinished(() => locks.close())
    await locks.using('k', () => {})
    proxy.port = next.port
    await old.admin.replicaof('127.0.0.1', next.port)
    const lease = await locks.acquire('k')
    const waiting = locks.acquire('k')
    await until(() => expect(locks.counts.waiting).toBe(1))
    await lease.release()
    expect((await waiting).held).toBe(true)
  })

  it.for(['url', 'client'])('moves the locks, the cache and the bus to the new primary when configured with a %s', async (by, context) => {
    const [old, next] = await Promise.all([redis(context), redis(context)])
    const { url, proxy } = await addressOf(context, old.port)
    const options = () => {
      if (by === 'url') return { url, timeoutMs: 20_000 }
      const client = new Redis(url)
      context.onTestFinished(() => client.disconnect())
      return { client, timeoutMs: 20_000 }
    }
    const locks = createLocks(redisLocks(options()), { waitMs: 10_000 })
    const cache = createCache({ store: redisCache(options()), bus: redisCacheBus(options()), storeTimeoutMs: 20_000 })
    context.onTestFinished(() => locks.close().then(() => cache.close()))
    await cache.ready()
    await locks.using('k', () => cache.get('k', () => 1))
    proxy.port = next.port
    await old.admin.replicaof('127.0.0.1', next.port)
    await locks.using('k', () => {})
    await until(() => cache.invalidate('k', 2))
    await until(async () => expect(await next.admin.keys('headrace:cache:*:k}')).toHaveLength(1))
    // Expect four channels: one for the locks, one for the cache store, and two for the cache bus.
    await until(async () => expect(await next.admin.pubsub('CHANNELS')).toHaveLength(4))
  })

  it.for([
    ['READONLY', 'yes'],
    ['MASTERDOWN', 'no'],
  ] as const)('waits for the primary if its first lock request fails with %s', async ([error, servesStale], context) => {
    const [old, next] = await Promise.all([redis(context), redis(context)])
    const { url, proxy } = await addressOf(context, old.port)
    await next.admin.config('SET', 'repl-diskless-sync-delay', '600')
    await old.admin.config('SET', 'replica-serve-stale-data', servesStale)
    await old.admin.replicaof('127.0.0.1', next.port)
    const locks = createLocks(redisLocks({ url, timeoutMs: 20_000 }), { waitMs: 10_000 })
    context.onTestFinished(() => locks.close())
    const move = async (): Promise<void> => {
      await until(async () => expect(await old.admin.info('errorstats')).toContain(error))
      proxy.port = next.port
    }
    const [lease] = await Promise.all([locks.acquire('k'), move()])
    expect(lease.held).toBe(true)
  })

  it("does not disconnect an app's client that is configured not to reconnect", async (context) => {
    const [old, next] = await Promise.all([redis(context), redis(context)])
    await old.admin.replicaof('127.0.0.1', next.port)
    const client = new Redis(old.url, { retryStrategy: () => null })
    const locks = createLocks(redisLocks({ client, timeoutMs: 20_000 }))
    context.onTestFinished(() => locks.close().then(() => client.disconnect()))
    await expect(locks.tryAcquire('k')).rejects.toMatchObject({ code: 'engine-unavailable' })
    expect(await client.ping()).toBe('PONG')
  })

  it("moves its subscription when the app's client has reconnected to the new primary", async (context) => {
    const [old, next] = await Promise.all([redis(context), redis(context)])
    const { url, proxy } = await addressOf(context, old.port)
    const client = new Redis(url)
    const locks = createLocks(redisLocks({ client, timeoutMs: 20_000 }))
    context.onTestFinished(() => locks.close().then(() => client.disconnect()))
    await locks.using('k', () => {})
    proxy.port = next.port
    client.disconnect(true)
    await until(async () => expect(await next.admin.pubsub('CHANNELS')).toHaveLength(1))
  })

  it('replaces a connection that has permanently stopped responding', async (context) => {
    const { url, dropTraffic } = await addressOf(context, (await redis(context)).port)
    const locks = createLocks(redisLocks({ url, timeoutMs: 200, connectTimeoutMs: 500 }))
    context.onTestFinished(() => locks.close())
    await until(() => locks.list())
    dropTraffic()
    await until(() => locks.list())
  })

  it('reports a notification gap to the lock waiters after a subscription was confirmed late', async (context) => {
    const { port, admin } = await redis(context)
    const { url, proxy } = await addressOf(context, port)
    const engine = redisLocks({ url, timeoutMs: 300 })
    context.onTestFinished(() => engine.close())
    const gap = vi.fn()
    engine.listen({ granted: () => {}, broken: () => {}, gap })
    await until(() => engine.acquire({ key: 'k', id: `${engine.client}/1`, permits: 1, limit: 1, ttlMs: 100, waitMs: 100, tokenFloor: 0 }))
    proxy.subscribeDelayMs = 600
    await admin.call('client', 'kill', 'type', 'pubsub')
    await until(() => expect(gap).toHaveBeenCalled())
  })

  it('joins the cache bus even if its subscription is confirmed late', async (context) => {
    const { url, proxy } = await addressOf(context, (await redis(context)).port)
    proxy.subscribeDelayMs = 600
    await join(context, url).trusts()
  })

  it('joins the cache bus once the permission to subscribe is granted', async (context) => {
    const { port, admin } = await redis(context)
    await admin.call('acl', 'setuser', 'mute', 'on', '>pw', '~*', 'resetchannels', '+@all')
    const { trusts } = join(context, `redis://mute:pw@127.0.0.1:${port}`)
    await until(async () => expect(await admin.call('acl', 'log')).not.toEqual([]))
    await pause(200)
    await admin.call('acl', 'setuser', 'mute', 'allchannels')
    await trusts()
  })
})
