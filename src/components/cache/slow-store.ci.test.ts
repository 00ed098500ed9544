/** Tests a cache whose shared store responds late or not at all. */
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { type Server, serverMissing, startRedis } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import type { CacheStore } from './contract.ts'
import { type Cache, type CacheOptions, createCache } from './index.ts'
import { redisCacheBus } from './redis/bus.ts'
import { redisCache } from './redis/store.ts'

const missing = serverMissing('redis')
const longTimeouts = { storeTimeoutMs: 20_000, hardTimeoutMs: 20_000, loadTimeoutMs: 20_000 }
const soon = { timeout: 15_000, interval: 5 }
const never = (): Promise<never> => new Promise(() => {})

describe.skipIf(missing !== null)(`a cache on a slow store${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let prefixes = 0
  beforeAll(async () => {
    server = await startRedis()
  })
  afterAll(() => server.stop())

  /**
   * Returns factories for the nodes, buses and stores of one shared cache. The `change` argument of `node` overrides
   * methods of that node's store.
   */
  function nodes() {
    const options = { url: server.url, prefix: `s${prefixes++}:`, timeoutMs: 20_000 }
    const node = (change: (store: CacheStore) => Partial<CacheStore> = () => ({}), more: CacheOptions = {}): Cache => {
      const real = redisCache(options)
      const own = change(real)
      const store = new Proxy(real, {
        get(_, name: keyof CacheStore) {
          const its = own[name] ?? real[name]
          return typeof its === 'function' ? its.bind(real) : its
        },
      })
      const cache = createCache({ store, ...longTimeouts, ...more })
      onTestFinished(() => cache.close())
      return cache
    }
    return { node, bus: () => redisCacheBus({ ...options, trustMs: 20_000 }), store: () => redisCache(options) }
  }

  /** Starts a load that never finishes, so that the cache holds the store's load lease for the key. */
  async function loading(cache: Cache, key: string): Promise<void> {
    const load = vi.fn(never)
    cache.get(key, load).catch(() => {})
    await expect.poll(() => load.mock.calls.length, soon).toBe(1)
  }

  it("cancels its wait for another node's load after an early refresh, and after a late response from the store", async () => {
    const { node } = nodes()
    let [waits, open] = [0, 0]
    let late = Promise.resolve()
    const counted = (store: CacheStore): Partial<CacheStore> => ({
      async lease(request) {
        const result = await store.lease(request)
        if (result.state !== 'wait') return result
        waits++
        open++
        await late
        return { ...result, filled: (forMs, signal) => result.filled(forMs, signal).then(() => void open--) }
      },
    })
    let clock = 1
    const other = node(undefined, { leaseMs: 30_000, now: () => clock, earlyRefresh: 0 })
    // Simulate a slow load, because the value of a slow load is refreshed early.
    await other.get('early', () => (clock += 9_000))
    other.get('early', never, { minVersion: 1 }).catch(() => {})
    await expect.poll(() => other.stats().loads, soon).toBe(2)
    const eager = node(counted, { random: () => 0.999_999, l1: false })
    await expect.poll(() => eager.get('early', never).then(() => waits), soon).toBeGreaterThan(0)
    await eager.close()
    await expect.poll(() => open, soon).toBe(0)
    waits = 0
    await loading(other, 'late')
    const mayReply = Promise.withResolvers<void>()
    late = mayReply.promise
    const hasty = node(counted, { storeTimeoutMs: 100, l1: false })
    await expect.poll(() => hasty.get('late', () => 1).then(() => waits), soon).toBeGreaterThan(0)
    mayReply.resolve()
    await expect.poll(() => open, soon).toBe(0)
  })

  it('does not query the store on every hit while another process refreshes the key', async () => {
    const { node } = nodes()
    let clock = 1
    const other = node(undefined, { leaseMs: 30_000, now: () => clock, earlyRefresh: 0 })
    await other.get('k', () => (clock += 9_000))
    other.get('k', never, { minVersion: 1 }).catch(() => {})
    await expect.poll(() => other.stats().loads, soon).toBe(2)
    const eager = node(undefined, { leaseMs: 30_000, random: () => 0.999_999, l1TtlMsWithoutBus: 60_000 })
    for (let hit = 0; hit < 5; hit++) {
      await eager.get('k', never)
      await expect.poll(() => eager.stats().loading, soon).toBe(0)
    }
    expect(eager.stats().early).toBe(0)
  })

  it('releases the leases of its loads when it closes', async () => {
    const { node, store } = nodes()
    const cache = node(undefined, { leaseMs: 30_000 })
    await loading(cache, 'k')
    await cache.close()
    const other = store()
    onTestFinished(() => other.close())
    expect((await other.lease({ key: 'main:k', floor: 0, minVersion: 0, leaseMs: 100, refresh: false })).state).toBe('leased')
  })

  it('rejects a call that is waiting for the store when the cache closes', async () => {
    const cache = nodes().node(() => ({ change: never }))
    const listener = vi.fn()
    cache.invalidate('k').catch(listener)
    await new Promise(setImmediate)
    await cache.close()
    await expect.poll(() => listener.mock.calls[0]?.[0].code, soon).toBe('cache-unavailable')
  })

  it('does not start a third concurrent load of a key when a `set` finishes', async () => {
    const cache = nodes().node(() => ({ lease: () => Promise.reject(new Error('away')) }))
    const load = vi.fn(never)
    for (const count of [1, 2, 2, 2]) {
      cache.get('k', load, { minVersion: 9 }).catch(() => {})
      await expect.poll(() => load.mock.calls.length, soon).toBeGreaterThanOrEqual(count)
      await cache.set('k', 1)
    }
    await cache.get('other', () => 1)
    expect(load).toHaveBeenCalledTimes(2)
  })

  it("reads no value from before `clear()`, even if an earlier query for the namespace's generation responds late", async () => {
    const { node, bus } = nodes()
    const writer = node(undefined, { bus: bus() })
    await writer.ready()
    await writer.set('k', 'old')
    const [requested, mayReply] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    let marks = 0
    const readersBus = bus()
    const reader = node(
      (store) => ({
        async mark(tag, stamp) {
          const mark = await store.mark(tag, stamp)
          requested.resolve()
          if (marks++ === 0) await mayReply.promise
          return mark
        },
      }),
      { bus: readersBus },
    )
    await expect.poll(() => readersBus.trustedUntil(), soon).toBeGreaterThan(0)
    const before = reader.get('other', () => 1)
    await requested.promise
    await writer.clear()
    const after = reader.get('k', () => 'new')
    mayReply.resolve()
    expect(await after).toBe('new')
    await before
  })

  it('delivers the invalidations that are pending after an outage, even if they are too many for one call', async () => {
    let isOut = true
    const delivered = new Set<string>()
    const cache = nodes().node(() => ({
      async change(changes) {
        if (isOut || changes.length > 500) throw new Error('no answer in time')
        for (const { name } of changes) delivered.add(name)
      },
    }))
    const changes = Array.from({ length: 1_000 }, (_, key) => ({ kind: 'key' as const, name: String(key), version: null }))
    await expect(cache.change(changes)).rejects.toMatchObject({ code: 'cache-unavailable' })
    isOut = false
    await expect.poll(() => delivered.size, soon).toBe(1_000)
  })

  it('retries an invalidation while newer invalidations keep failing', async () => {
    const seen: string[] = []
    const cache = nodes().node(
      () => ({
        async change(changes) {
          seen.push(...changes.map(({ name }) => name))
          throw new Error('away')
        },
      }),
      { breakerFailures: 1_000 },
    )
    await cache.invalidate('first').catch(() => {})
    const attemptsAfterAnother = () => cache.invalidate('next').catch(() => seen.filter((name) => name === 'main:first').length)
    await expect.poll(attemptsAfterAnother, { ...soon, interval: 20 }).toBeGreaterThan(1)
  })

  it('becomes ready when its bus is ready, even if the first attempt to join the bus failed', async () => {
    const proxy = await TcpProxy.to(server.port)
    onTestFinished(() => proxy.close())
    proxy.cut()
    const cache = nodes().node(undefined, { bus: redisCacheBus({ url: `redis://127.0.0.1:${proxy.port}`, timeoutMs: 200 }) })
    await expect(cache.ready()).rejects.toMatchObject({ retryable: true })
    proxy.heal()
    await expect.poll(() => cache.ready(), soon).toBeUndefined()
  })
})
