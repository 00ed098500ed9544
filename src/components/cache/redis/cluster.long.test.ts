import { Cluster } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type Cache, createCache } from '../index.ts'
import type { CacheStore } from '../contract.ts'
import { cacheConformance } from '../../../../test/support/cache/conformance.ts'
import { type RedisCluster, startRedisCluster } from '../../../../test/support/redis-cluster.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { redisCache } from './store.ts'
import { redisCacheBus } from './bus.ts'

const missing = serverMissing('redis')

describe.skipIf(missing !== null)(`the cache on a Redis Cluster${missing === null ? '' : ` (${missing})`}`, () => {
  let cluster: RedisCluster
  const clients: Cluster[] = []
  let admin: Cluster
  beforeAll(async () => {
    cluster = await startRedisCluster()
    admin = client()
  })
  afterAll(async () => {
    for (const client of clients) client.disconnect()
    await cluster.stop()
  })

  const client = (): Cluster => {
    const made = new Cluster(cluster.servers.map(({ host, port }) => ({ host, port })))
    clients.push(made)
    return made
  }
  const open = async (): Promise<CacheStore> => redisCache({ client: client(), timeoutMs: 20_000 })

  cacheConformance({ describe, it }, 'redis cluster', {
    open,
    remainingTtlMs: (key) => admin.pttl(`headrace:cache:{${key}}`),
    evict: async (key) => void (await admin.del(`headrace:cache:{${key}}`)),
  })

  it("spreads keys over the cluster's nodes", async () => {
    const store = await open()
    await store.change(
      Array.from({ length: 100 }, (_, place) => ({ kind: 'key', name: `spread-${place}`, version: 1 })),
      60_000,
    )
    for (const admin of cluster.admins) expect((await admin.keys('headrace:cache:{spread-*')).length).toBeGreaterThan(10)
    await store.close()
  })

  it('delivers invalidations to every app node, regardless of the cluster node to which it subscribes', async () => {
    const nodes: Cache[] = []
    for (let i = 0; i < 4; i++) {
      const cache = createCache({
        store: await open(),
        bus: redisCacheBus({ client: client(), trustMs: 2_000, timeoutMs: 20_000 }),
        storeTimeoutMs: 20_000,
        // On a busy machine, a node may lose its connection to the invalidation bus. The node must then not serve values from memory.
        whenBusLost: 'bypass',
      })
      await cache.ready()
      nodes.push(cache)
    }
    const [writer, ...readers] = nodes as [Cache, ...Cache[]]
    for (let version = 1; version <= 20; version++) {
      for (const reader of readers) await reader.get('told', () => version - 1)
      await writer.invalidate('told', version)
      for (const reader of readers) expect(reader.getSync('told')).toBeUndefined()
    }
    for (const node of nodes) await node.close()
  })
})
