import { Cluster } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { LockEngine } from '../contract.ts'
import { lockConformance } from '../../../../test/support/lock/lock-conformance.ts'
import { type RedisCluster, startRedisCluster } from '../../../../test/support/redis-cluster.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { redisLocks } from './engine.ts'

const missing = serverMissing('redis')

describe.skipIf(missing !== null)(`locks on a Redis Cluster${missing === null ? '' : ` (${missing})`}`, () => {
  let cluster: RedisCluster
  beforeAll(async () => {
    cluster = await startRedisCluster()
  })
  afterAll(async () => {
    await cluster.stop()
  })

  /**
   * The Redis client of each lock engine. An engine does not close a client that was passed in, so the suite creates
   * and closes one client per engine.
   */
  const clients = new Map<LockEngine, Cluster>()
  const open = async (options?: { readonly waitersMax?: number }): Promise<LockEngine> => {
    const client = new Cluster(cluster.servers.map(({ host, port }) => ({ host, port })))
    const engine = redisLocks({ client, timeoutMs: 20_000, ...options })
    const { close } = engine
    engine.close = async () => {
      await close.call(engine)
      client.disconnect()
    }
    clients.set(engine, client)
    return engine
  }
  const crash = async (engine: LockEngine): Promise<void> => {
    await engine.close()
    const channels = async (): Promise<unknown[]> =>
      (await Promise.all(cluster.admins.map((admin) => admin.call('pubsub', 'shardchannels', `*${engine.client}`)))).flat()
    await expect.poll(channels, { interval: 2 }).toEqual([])
  }

  lockConformance({ describe, it }, 'redis cluster', { open, crash })

  it('spreads locks over the nodes, and keeps all Redis keys of one lock in one hash slot', async () => {
    const engine = await open()
    engine.listen({ granted: () => {}, broken: () => {}, gap: () => {} })
    const request = { permits: 1, limit: 1, ttlMs: 30_000, waitMs: 30_000, tokenFloor: 0 }
    for (let key = 0; key < 30; key++) {
      await engine.acquire({ ...request, key: `spread:${key}`, id: `${engine.client}/a${key}` })
      await engine.acquire({ ...request, key: `spread:${key}`, id: `${engine.client}/b${key}` })
    }
    for (const admin of cluster.admins) {
      const names = await admin.keys('*{spread:*')
      expect(names.length).toBeGreaterThan(0)
      const tags = new Set(names.map((name) => /\{(.*)\}/.exec(name)?.[1]))
      expect(names).toHaveLength(tags.size * 4)
    }
    await engine.close()
  })
})
