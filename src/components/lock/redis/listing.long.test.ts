import { Cluster, Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { startRedisCluster } from '../../../../test/support/redis-cluster.ts'
import { serverMissing, startRedis } from '../../../../test/support/dev-servers/servers.ts'
import { createLocks } from '../index.ts'
import { findLock } from '../inspect.ts'
import { redisLocks } from './engine.ts'

const missing = serverMissing('redis')
const keyPrefix = 'app:'

const places = {
  async server() {
    const server = await startRedis()
    return { client: new Redis(server.url, { keyPrefix }), stop: () => server.stop() }
  },
  async cluster() {
    const cluster = await startRedisCluster()
    const nodes = cluster.servers.map(({ host, port }) => ({ host, port }))
    return { client: new Cluster(nodes, { keyPrefix }), stop: () => cluster.stop() }
  },
}

for (const [name, start] of Object.entries(places))
  describe.skipIf(missing !== null)(`listing locks on a Redis ${name} with many keys${missing === null ? '' : ` (${missing})`}`, () => {
    let place: Awaited<ReturnType<typeof start>>
    let tests = 0
    beforeAll(async () => {
      place = await start()
      for (let tag = 0; tag < 30; tag++) await place.client.mset(Array.from({ length: 1_000 }, (_, n) => [`{${tag}}${n}`, 'x']).flat())
    })
    afterAll(async () => {
      place.client.disconnect()
      await place.stop()
    })

    function staged() {
      const { client } = place
      const prefix = `l${tests++}:`
      const masters = client instanceof Cluster ? client.nodes('master') : [client]
      const connect = () => redisLocks({ client, prefix, timeoutMs: 20_000 })
      const open = (engine = connect()) => {
        const locks = createLocks(engine, { ttlMs: 300_000 })
        onTestFinished(() => locks.close())
        return locks
      }
      const calls = async (command: string): Promise<number> => {
        const stats = await Promise.all(masters.map((master) => master.info('commandstats')))
        return stats.reduce((sum, text) => sum + Number(new RegExp(`cmdstat_${command}:calls=(\\d+)`).exec(text)?.[1] ?? 0), 0)
      }
      const engine = connect()
      const [holder, other] = [open(engine), open()]
      const listed = async (options = {}) => (await other.list(options)).map(({ key }) => key)
      const index = `${prefix}index`
      return { client, engine, holder, other, calls, listed, index, entries: () => client.zcard(index) }
    }

    it('has a cost that depends only on the number of held locks', async () => {
      const { holder, calls, listed, entries } = staged()
      for (let n = 0; n < 50; n++) await holder.using(`past ${n}`, () => {})
      const keys = ['a b', 'c{d}', 'e']
      const leases = await Promise.all(keys.map((key) => holder.acquire(key)))
      expect(await holder.list()).toHaveLength(3)
      const [scans, reads] = [await calls('scan'), await calls('get')]
      expect(await listed()).toEqual(keys)
      expect([(await calls('scan')) - scans, (await calls('get')) - reads]).toEqual([1, 3])
      expect(await listed({ max: 2 })).toHaveLength(2)
      await Promise.all(leases.map((lease) => lease.release()))
      expect(await listed()).toEqual([])
      await expect.poll(entries).toBe(0)
    })

    it('finds an unindexed lock, such as one from an earlier version, by key, by a scan, and after a request for it', async () => {
      const { client, engine, holder, other, listed, index, entries } = staged()
      await holder.acquire('old')
      await expect.poll(entries).toBe(1)
      await client.del(index)
      expect(await listed({ scan: true })).toEqual(['old'])
      expect(await findLock(engine, 'old')).toMatchObject({ key: 'old' })
      expect(await other.tryAcquire('old')).toBeNull()
      expect(await listed()).toEqual(['old'])
    })

    it('keeps an extended lease in the index, and removes expired leases that were never released', async () => {
      const { client, engine, holder, index, entries, listed } = staged()
      const request = { permits: 1, limit: 1, waitMs: 0, tokenFloor: 0 }
      const { token } = (await engine.acquire({ ...request, key: 'kept', id: 'a/1', ttlMs: 60_000 })) as { token: number }
      await engine.acquire({ ...request, key: 'left', id: 'a/2', ttlMs: 50 })
      await expect
        .poll(async () => {
          await engine.extend('kept', 'a/1', token, 600_000)
          await holder.list()
          return entries()
        })
        .toBe(1)
      expect(await client.pttl(index)).toBeGreaterThan(60_000)
      expect(await listed()).toEqual(['kept'])
    })

    it('does not fail a lock if the index cannot be written, and updates the index later', async () => {
      const { client, holder, index, listed } = staged()
      await client.set(index, 'of another type')
      await holder.acquire('a')
      await expect(holder.list()).rejects.toThrow('WRONGTYPE')
      await client.del(index)
      await expect.poll(() => listed()).toEqual(['a'])
    })
  })
