import * as fc from 'fast-check'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { redisCache } from './redis/store.ts'
import { type Server, serverMissing, startRedis } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { CircuitBreaker } from './l2/circuit-breaker-store.ts'
import { type Cache, type CacheOptions, createCache } from './index.ts'
import { RendezvousHash } from './l2/rendezvous-hash.ts'

const missing = serverMissing('redis')

describe('rendezvous hashing', () => {
  const stores = (count: number): string[] => Array.from({ length: count }, (_, place) => `redis-${place}:6379`)

  it('maps a key to the same store regardless of the order in which the stores are listed', async () => {
    await fc.assert(
      fc.property(fc.string(), fc.integer({ min: 1, max: 8 }), (key, count) => {
        const names = stores(count)
        expect(new RendezvousHash([...names].reverse(), String).storeFor(key)).toBe(new RendezvousHash(names, String).storeFor(key))
      }),
    )
  })

  it('moves only the keys of a removed store', async () => {
    await fc.assert(
      fc.property(fc.string(), fc.integer({ min: 2, max: 8 }), fc.nat(), (key, count, which) => {
        const names = stores(count)
        const before = new RendezvousHash(names, String).storeFor(key)
        const gone = names[which % count] as string
        const after = new RendezvousHash(
          names.filter((name) => name !== gone),
          String,
        ).storeFor(key)
        if (before !== gone) expect(after).toBe(before)
      }),
    )
  })

  it('spreads keys evenly: no store exceeds its share by 10 percent', () => {
    for (const count of [2, 3, 5, 8]) {
      const ring = new RendezvousHash(stores(count), String)
      const counts = new Map<string, number>()
      const keys = 40_000
      for (let i = 0; i < keys; i++) {
        const store = ring.storeFor(`key-${i}`)
        counts.set(store, (counts.get(store) ?? 0) + 1)
      }
      for (const [, number] of counts) expect(number / (keys / count)).toBeLessThan(1.1)
    }
  })
})

describe('the circuit breaker', () => {
  it('opens after consecutive failures, allows one call after its pause, and closes if that call succeeds', () => {
    let now = 0
    const breaker = new CircuitBreaker(3, 100, () => now)
    for (let i = 0; i < 2; i++) {
      expect(breaker.allowsCall()).toBe(true)
      expect(breaker.recordFailure()).toBe(false)
    }
    expect(breaker.recordSuccess()).toBe(false)
    for (let i = 0; i < 3; i++) expect([breaker.allowsCall(), breaker.recordFailure()]).toEqual([true, i === 2])
    expect(breaker.allowsCall()).toBe(false)
    now = 99
    expect(breaker.allowsCall()).toBe(false)
    now = 100
    expect(breaker.allowsCall()).toBe(true)
    expect(breaker.allowsCall()).toBe(false)
    expect(breaker.recordFailure()).toBe(false)
    expect(breaker.allowsCall()).toBe(false)
    now = 200
    expect(breaker.allowsCall()).toBe(true)
    expect(breaker.recordSuccess()).toBe(true)
    expect(breaker.allowsCall()).toBe(true)
  })
})

describe.skipIf(missing !== null)(`a cache that is sharded over several servers${missing === null ? '' : ` (${missing})`}`, () => {
  const servers: Server[] = []
  beforeAll(async () => {
    servers.push(...(await Promise.all([startRedis(), startRedis(), startRedis()])))
  })
  afterAll(async () => {
    await Promise.all(servers.map((server) => server.stop()))
  })

  const keys = Array.from({ length: 60 }, (_, place) => `key-${place}`)

  /**
   * Creates a cache that is sharded over all servers. The server `dead` gets a short timeout, because the test will
   * make it unresponsive.
   */
  const over = (dead: Server | null, options: CacheOptions = {}): Cache =>
    createCache({
      store: servers.map((server) => redisCache({ url: server.url, timeoutMs: server === dead ? 150 : 20_000 })),
      l1: false,
      storeTimeoutMs: 20_000,
      breakerFailures: 2,
      earlyRefresh: 0,
      ...options,
    })

  it('continues with the remaining servers when one server fails, and uses that server again after it recovers', async () => {
    const dead = servers[1] as Server
    const [cache, other] = [over(dead), over(null)]
    for (const key of keys) await cache.get(key, () => `${key} one`)
    dead.pause()
    onTestFinished(() => dead.resume())
    let loads = 0
    for (const key of keys) {
      const value = await cache.get(key, () => {
        loads++
        return `${key} two`
      })
      expect(value).toMatch(new RegExp(`^${key} (one|two)$`))
    }
    // About a third of the keys belong to the failed server and are loaded. The remaining keys are still cache hits.
    expect(loads).toBeGreaterThan(8)
    expect(loads).toBeLessThan(35)
    // Only the first calls and an occasional probe wait for the failed server. The other calls skip that server.
    expect(cache.stats().storeSkipped).toBeGreaterThan(0)

    // The invalidation of a key on a healthy server is not delayed. The invalidation of a key on the failed server stays pending
    // until that server recovers.
    const results = await Promise.allSettled(keys.map((key) => cache.invalidate(key, 2)))
    const refused = results.filter(({ status }) => status === 'rejected').length
    expect(refused).toBe(loads)
    dead.resume()
    const read = (): Promise<string[]> => Promise.all(keys.map((key) => other.get(key, ({ floor }) => `loaded at ${floor}`)))
    await expect.poll(read).toEqual(keys.map(() => 'loaded at 2'))
    await Promise.all([cache.close(), other.close()])
  })

  it('serves no outdated value after `pendingChangesMax` is exceeded, and clears only the server that missed changes', async () => {
    const [living, dead] = servers as [Server, Server]
    const proxy = await TcpProxy.to(dead.port)
    const open = (): Cache =>
      createCache({
        store: [living.port, proxy.port].map((port) =>
          redisCache({ url: `redis://127.0.0.1:${port}`, prefix: 'full:', timeoutMs: 20_000 }),
        ),
        l1: false,
        l1TtlMsWithoutBus: 1,
        storeTimeoutMs: 20_000,
        breakerFailures: 1,
        breakerPauseMs: 20,
        pendingChangesMax: 2,
      })
    const [cache, other] = [open(), open()]
    onTestFinished(async () => void (await Promise.all([cache.close(), other.close(), proxy.close()])))
    const read = (from: Cache, some: string[], value: string) => Promise.all(some.map((key) => from.get(key, () => value)))
    const [changed, untouched] = [keys.slice(0, 30), keys.slice(30)]
    await read(cache, keys, 'old')
    proxy.cut()
    const ends = await Promise.all(changed.map((key) => cache.invalidate(key).catch((error) => error.code)))
    expect(ends).toEqual(expect.arrayContaining([undefined, 'cache-busy']))
    expect(await read(cache, changed, 'new')).not.toContain('old')
    proxy.heal()
    await expect.poll(() => other.ready().then(() => read(other, changed, 'new'))).not.toContain('old')
    expect(await read(cache, changed, 'new')).not.toContain('old')
    expect(await read(other, untouched, 'new')).toContain('old')
  })

  it('starts while one of its servers is down', async () => {
    const dead = servers[2] as Server
    dead.pause()
    const cache = over(dead, { breakerPauseMs: 60_000 })
    let loads = 0
    for (let round = 0; round < 2; round++) for (const key of keys) await cache.get(`start ${key}`, () => ++loads)
    expect(loads).toBeGreaterThan(keys.length)
    expect(loads).toBeLessThan(2 * keys.length - 20)
    dead.resume()
    await cache.close()
  })

  it('refuses a server that is listed twice', () => {
    const [server] = servers as [Server]
    expect(() => createCache({ store: [redisCache({ url: server.url }), redisCache({ url: server.url })] })).toThrow(
      expect.objectContaining({ code: 'option-invalid' }),
    )
  })
})
