/**
 * Tests the locks, the cache and the cache bus under settings that Headrace does not control: client options, user
 * permissions, and the server's eviction policy.
 */
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { Cluster, type ClusterOptions, Redis, type RedisOptions } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { createCache } from '../../components/cache/index.ts'
import { busScripts } from '../../components/cache/redis/bus-scripts.ts'
import { redisCacheBus } from '../../components/cache/redis/bus.ts'
import { cacheScripts } from '../../components/cache/redis/scripts.ts'
import { redisCache } from '../../components/cache/redis/store.ts'
import { createLocks } from '../../components/lock/index.ts'
import { redisLocks } from '../../components/lock/redis/engine.ts'
import { lockScripts } from '../../components/lock/redis/scripts.ts'
import { type RedisCluster, startRedisCluster } from '../../../test/support/redis-cluster.ts'
import { type Server, serverMissing, startRedis } from '../../../test/support/dev-servers/servers.ts'
import type { RedisClient, RedisConnectionOptions } from './connection.ts'

const missing = serverMissing('redis')
const timeoutMs = 10_000

const page = readFileSync(new URL('../../../docs/engines/redis.md', import.meta.url), 'utf8')
const [privileges = [], clusterPrivileges = []] = (page.match(/(?<=^ACL SETUSER headrace ).*/gm) ?? []).map((line) => line.split(' '))

function locksOn(options: RedisConnectionOptions) {
  const locks = createLocks(redisLocks({ timeoutMs, ...options }), { ttlMs: 60_000 })
  onTestFinished(() => locks.close())
  return locks
}

function forTest<Client extends RedisClient>(client: Client): Client {
  onTestFinished(() => client.disconnect())
  return client
}

/** Calls every method of the Redis lock engine, and checks the results. */
async function useLocks(options: RedisConnectionOptions, key: string): Promise<void> {
  const engine = redisLocks({ timeoutMs, ...options })
  onTestFinished(() => engine.close())
  const granted = vi.fn()
  engine.listen({ granted, broken: () => {}, gap: () => {} })
  const [first, second] = [`${engine.client}/1`, `${engine.client}/2`]
  const request = { key, permits: 1, limit: 1, ttlMs: 60_000, waitMs: 60_000, tokenFloor: 0 }
  const { token } = (await engine.acquire({ ...request, id: first })) as { token: number }
  expect(await engine.extend(key, first, token, 60_000)).toEqual({ held: true, tokenBefore: null })
  expect(await engine.acquire({ ...request, id: second })).toMatchObject({ state: 'queued', tokenBefore: token })
  expect(await engine.list(1_000)).toContainEqual(expect.objectContaining({ key, waiting: 1 }))
  expect(await engine.release(key, first)).toEqual({ held: true, tokenBefore: token })
  await expect.poll(() => granted, { timeout: timeoutMs }).toHaveBeenCalledWith(second, expect.any(Number))
  expect(await engine.break(key)).toBe(1)
  expect(await engine.list(1_000)).not.toContainEqual(expect.objectContaining({ key }))
  await engine.close()
}

async function useCache(options: RedisConnectionOptions): Promise<void> {
  const open = () => {
    const withLongTimeout = { timeoutMs, ...options }
    const cache = createCache({
      store: redisCache(withLongTimeout),
      bus: redisCacheBus(withLongTimeout),
      storeTimeoutMs: timeoutMs,
      whenBusLost: 'bypass',
    })
    onTestFinished(() => cache.close())
    return cache
  }
  const [one, other] = [open(), open()]
  await Promise.all([one.ready(), other.ready()])
  const use = async (key: string): Promise<void> => {
    await one.get(key, () => 'old')
    expect(await other.get(key, () => 'not shared')).toBe('old')
    await one.invalidate(key)
    expect(await other.get(key, () => 'new')).toBe('new')
  }
  await Promise.all(Array.from({ length: 10 }, () => use(randomUUID())))
  expect([one.stats().storeErrors, other.stats().storeErrors]).toEqual([0, 0])
  await Promise.all([one.close(), other.close()])
}

async function useAll(options: RedisConnectionOptions): Promise<void> {
  await Promise.all([useLocks(options, randomUUID()), useLocks(options, randomUUID())])
  await useCache(options)
}

describe.skipIf(missing !== null)(`Redis${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let admin: Redis
  let cluster: RedisCluster
  beforeAll(async () => {
    ;[server, cluster] = await Promise.all([startRedis(), startRedisCluster()])
    admin = new Redis(server.url)
  })
  afterAll(async () => {
    admin.disconnect()
    await Promise.all([server.stop(), cluster.stop()])
  })

  const clusterClient = (options: ClusterOptions = {}): Cluster => {
    const nodes = cluster.servers.map(({ host, port }) => ({ host, port }))
    return forTest(new Cluster(nodes, options as object))
  }

  describe('through a client that the app supplied', () => {
    it.each<RedisOptions>([
      { enableAutoPipelining: true },
      { keyPrefix: 'app[1]:' },
      { stringNumbers: true },
      { protocol: 2, db: 3, lazyConnect: true },
      { protocol: 3, replyMapping: 'resp3' },
      { enableOfflineQueue: false, enableReadyCheck: false, maxRetriesPerRequest: null },
    ])('supports locks, cache and bus with the client options %j', async (options) => {
      const client = forTest(new Redis(server.url, options as object))
      if (options.enableOfflineQueue === false) await once(client, 'ready')
      await useAll({ client })
    })

    it.each<ClusterOptions>([
      { enableAutoPipelining: true },
      { keyPrefix: 'app:' },
      { redisOptions: { keyPrefix: '{app}:', stringNumbers: true } },
      { enableOfflineQueue: false },
    ])('supports locks, cache and bus in a cluster with the client options %j', async (options) => {
      const client = clusterClient(options)
      await once(client, 'ready')
      // A cluster client connects to each node only on the first call, so ping every node to open the connections.
      await Promise.all(client.nodes().map((node) => node.ping()))
      await useAll({ client })
    })

    it("stores a lock under the client's keyPrefix, where every Headrace release looks for it", async () => {
      await locksOn({ client: forTest(new Redis(server.url, { keyPrefix: 'app:' })) }).acquire('placed')
      expect(await admin.keys('*placed*')).toEqual(['app:headrace:lock:{placed}'])
    })

    it('lists the locks of a cluster before the client has connected', async () => {
      await locksOn({ client: clusterClient() }).acquire('listed')
      const listed = await locksOn({ client: clusterClient({ lazyConnect: true }) }).list()
      expect(listed).toContainEqual(expect.objectContaining({ key: 'listed' }))
    })

    it('reads cached values from masters, regardless of scaleReads', async () => {
      const scaleReads = vi.fn((nodes: Redis[]) => nodes[0])
      await useCache({ client: clusterClient({ scaleReads }) })
      expect(scaleReads.mock.calls.length).toBe(0)
    })

    it('leaves no event listener on the client', async () => {
      const client = forTest(new Redis(server.url))
      await client.ping()
      const listeners = () => client.eventNames().map((name) => [name, client.listenerCount(name)])
      const before = listeners()
      await useAll({ client })
      expect(listeners()).toEqual(before)
    })
  })

  it('recommends a Cluster client if the URL points to one node of a cluster', async () => {
    // The hash slot of this key belongs to the last node of the cluster, and the URL points to the first node.
    await expect(locksOn({ url: cluster.servers[0]?.url }).acquire('a')).rejects.toMatchObject({
      code: 'engine-refused',
      message: expect.stringContaining('new Cluster('),
    })
  })

  describe('with the documented ACL permissions', () => {
    /**
     * Returns the commands that the server denied, except CLIENT SETINFO. Redis 7.0 has no permission for that command,
     * and the client works without it.
     */
    const denied = async (node: Redis) =>
      ((await node.call('acl', 'log')) as unknown[][]).filter((entry) => !entry.includes('client|setinfo'))

    it('denies no command on a single server', async () => {
      await admin.call('acl', 'setuser', 'headrace', ...privileges)
      await useAll({ url: `redis://headrace:password@127.0.0.1:${server.port}/2` })
      expect(await denied(admin)).toEqual([])
    })

    it('denies no command in a cluster', async () => {
      for (const node of cluster.admins) await node.call('acl', 'setuser', 'headrace', ...privileges, ...clusterPrivileges)
      await useAll({ client: clusterClient({ redisOptions: { username: 'headrace', password: 'password' } }) })
      for (const node of cluster.admins) expect(await denied(node)).toEqual([])
    })

    it('also allows the commands in rarely executed branches of the Lua scripts', () => {
      const scripts = [lockScripts({ prefix: '', cluster: false, waitersMax: 1, memoryMs: 1 }), cacheScripts(''), busScripts('')]
      const commands = JSON.stringify(scripts).match(/(?<=redis\.p?call\(')\w+/g)
      expect(commands?.filter((command) => !privileges.includes(`+${command.toLowerCase()}`))).toEqual([])
    })

    it('refers to the documentation if a script lacks a permission', async () => {
      await admin.call('acl', 'setuser', 'timeless', ...privileges, '-time')
      await expect(locksOn({ url: `redis://timeless:password@127.0.0.1:${server.port}` }).acquire('k')).rejects.toMatchObject({
        code: 'engine-refused',
        message: expect.stringContaining('docs/engines/redis.md'),
      })
    })
  })

  describe('with a memory limit', () => {
    function captureWarnings(): () => unknown[] {
      const warn = vi.spyOn(process, 'emitWarning').mockReturnValue()
      onTestFinished(() => warn.mockRestore())
      return () => warn.mock.calls
    }
    const warningOf = (port: number | undefined) => [
      expect.stringMatching(new RegExp(`:${port} .*volatile-lru.*noeviction`)),
      { code: 'HEADRACE_REDIS_EVICTION' },
    ]
    async function evictOn(node: Redis): Promise<void> {
      await node.config('SET', 'maxmemory-policy', 'volatile-lru')
      onTestFinished(async () => void (await node.config('SET', 'maxmemory-policy', 'noeviction')))
    }
    async function urlOf(...args: string[]): Promise<string> {
      const own = await startRedis({ args })
      onTestFinished(() => own.stop())
      return own.url
    }

    it('triggers an eviction warning from locks but not from the cache, even if CONFIG is disabled', async () => {
      const url = await urlOf('--maxmemory-policy', 'volatile-lru', '--rename-command', 'CONFIG', 'hidden')
      const warnings = captureWarnings()
      await useCache({ url })
      await locksOn({ url }).using('k', () => {})
      await expect.poll(warnings).toEqual([warningOf(Number(new URL(url).port))])
    })

    it('has its eviction policy checked on each new connection, and triggers only one warning', async () => {
      const warnings = captureWarnings()
      const client = forTest(new Redis(server.url))
      await locksOn({ client }).using('k', () => {})
      expect(warnings()).toEqual([])
      await evictOn(admin)
      for (let round = 0; round < 2; round++) {
        client.disconnect(true)
        await once(client, 'ready')
        await client.ping()
        await expect.poll(warnings).toEqual([warningOf(server.port)])
      }
    })

    it('has its eviction policy checked on every master of a cluster', async () => {
      const warnings = captureWarnings()
      for (const node of cluster.admins.slice(1)) await evictOn(node)
      const client = clusterClient()
      await once(client, 'ready')
      locksOn({ client })
      await expect.poll(warnings).toEqual(expect.arrayContaining(cluster.servers.slice(1).map(({ port }) => warningOf(port))))
      expect(warnings()).toHaveLength(2)
    })

    it('supports locks without a warning if INFO is disabled', async () => {
      const warnings = captureWarnings()
      const client = forTest(new Redis(await urlOf('--rename-command', 'INFO', 'hidden'), { enableReadyCheck: false }))
      await useLocks({ client }, 'k')
      expect(warnings()).toEqual([])
    })

    it('fails lock requests when it is full, with an error that advises keeping noeviction', async () => {
      await expect(locksOn({ url: await urlOf('--maxmemory', '1') }).acquire('k')).rejects.toMatchObject({
        code: 'engine-refused',
        message: expect.stringMatching(/is full.*keep .*noeviction/),
      })
    })
  })
})
