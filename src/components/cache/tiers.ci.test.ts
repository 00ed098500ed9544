import { Redis } from 'ioredis'
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { repeatCount } from '../../../test/support/tiers.ts'
import { redisCache } from './redis/store.ts'
import { redisCacheBus } from './redis/bus.ts'
import type { CacheStore } from './contract.ts'
import { createRandom } from '../../std/random.ts'
import { testSeed } from '../../../test/support/random-seed.ts'
import { type Server, serverMissing, startRedis } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { type Cache, type CacheOptions, createCache, type Serializer, cached } from './index.ts'

const missing = serverMissing('redis')
const trustMs = 800

describe.skipIf(missing !== null)(`a cache that is shared by several nodes${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let admin: Redis
  let prefix = 0
  const open: Cache[] = []
  beforeAll(async () => {
    server = await startRedis()
    admin = new Redis(server.url)
    admin.on('error', () => {})
  })
  afterEach(async () => {
    for (const cache of open.splice(0)) await cache.close()
    prefix++
  })
  afterAll(async () => {
    admin.disconnect()
    await server.stop()
  })

  const store = (timeoutMs = 20_000) => redisCache({ url: server.url, prefix: `c${prefix}:`, timeoutMs })
  /**
   * Creates an invalidation bus with long timeouts, so that a busy machine is not mistaken for a failure. Tests that
   * inject a fault pass `quick` to get a short `trustMs`.
   */
  const bus = (quick = false) =>
    redisCacheBus({ url: server.url, prefix: `b${prefix}:`, trustMs: quick ? trustMs : 20_000, timeoutMs: 20_000 })

  async function node(options: CacheOptions = {}): Promise<Cache> {
    const longTimeouts = { storeTimeoutMs: 20_000, hardTimeoutMs: 20_000, loadTimeoutMs: 20_000 }
    const cache = createCache({ store: store(), bus: bus(), ...longTimeouts, ...options })
    open.push(cache)
    await expect.poll(() => cache.ready()).toBeUndefined()
    return cache
  }

  /** Creates a cache that uses only the shared store, with no in-process cache (L1) and no invalidation bus. */
  function storeOnly(options: CacheOptions = {}): Cache {
    const cache = createCache({ store: store(), l1: false, storeTimeoutMs: 20_000, hardTimeoutMs: 20_000, ...options })
    open.push(cache)
    return cache
  }

  /** Returns a store that calls and awaits `onCall` before each call of the method `name`. */
  function watched(name: 'change' | 'fill' | 'mark', onCall: (first: never) => unknown): CacheStore {
    return new Proxy(store(), {
      get(target, property: keyof CacheStore) {
        const its = target[property]
        if (typeof its !== 'function') return its
        const call = (its as (...values: unknown[]) => unknown).bind(target)
        if (property !== name) return call
        return async (...values: unknown[]) => {
          await onCall(values[0] as never)
          return call(...values)
        }
      },
    })
  }

  /** Returns a store that delays reading the invalidation mark of `slowTag` until the node `other` has completed 50 `get` calls. */
  const slowFor = (slowTag: string, other: Cache): CacheStore =>
    watched('mark', async (tag: string) => {
      for (let trip = 0; tag.endsWith(slowTag) && trip < 50; trip++) await other.get(`other ${trip}`, () => 1)
    })

  describe('values', () => {
    it('are loaded by one node and read by the other nodes', async () => {
      const [one, other] = [await node(), await node()]
      await one.get('a', () => cached({ left: 3 }, { version: 7 }))
      await expect.poll(() => admin.exists(`c${prefix}:{main:a}`)).toBe(1)
      expect(await other.get('a', () => Promise.reject(new Error('not asked')))).toEqual({ left: 3 })
      expect(other.stats()).toMatchObject({ loads: 0, sharedHits: 1 })
      expect(other.getSync('a')).toEqual({ left: 3 })
    })

    it('are loaded once for all nodes that request them concurrently', async () => {
      const nodes = await Promise.all(Array.from({ length: 4 }, () => node({ leaseMs: 20_000 })))
      let loads = 0
      const load = async (): Promise<number> => {
        loads++
        await new Promise((resolve) => setTimeout(resolve, 30))
        return 7
      }
      const results = await Promise.all(nodes.flatMap((cache) => Array.from({ length: 100 }, () => cache.get('a', load))))
      expect(new Set(results)).toEqual(new Set([7]))
      expect(loads).toBe(1)
    })

    it('are loaded once even if the load takes longer than its lease', async () => {
      const [one, other] = [await node({ leaseMs: 3_000 }), await node({ leaseMs: 3_000 })]
      let loads = 0
      const load = async (): Promise<number> => {
        loads++
        await new Promise((resolve) => setTimeout(resolve, 3_300))
        return 7
      }
      const first = one.get('a', load)
      await expect.poll(() => loads).toBe(1)
      expect(await Promise.all([first, other.get('a', load)])).toEqual([7, 7])
      expect(loads).toBe(1)
    })

    it("are identical on all nodes, because the serializer's conversions also apply on the node that loads", async () => {
      const [one, other] = [await node(), await node()]
      const at = new URL('http://shop/')
      const loaded = await one.get<unknown>('a', () => ({ at, skip: undefined }))
      expect(loaded).toEqual({ at: at.href })
      expect(one.getSync('a')).toEqual(loaded)
      await expect.poll(() => other.get<unknown>('a', () => null)).toEqual(loaded)
    })

    it('with tags are shared again once the store recovers and returns the invalidation marks of the tags', async () => {
      let out = true
      const one = await node({
        store: watched('mark', (tag: string) => (out && tag.endsWith('shop') ? Promise.reject(new Error('out')) : null)),
      })
      const other = await node()
      await one.get('a', () => 1, { tags: ['shop'] })
      out = false
      await other.set('b', 'shared', { tags: ['shop'] })
      expect(await one.get('b', () => 'loaded', { tags: ['shop'] })).toBe('shared')
    })

    it("are served from L1 with `whenBusLost: 'bypass'` while the bus is connected, even with a custom clock", async () => {
      const cache = await node({ whenBusLost: 'bypass', now: () => performance.now() + 1e9 })
      await cache.get('a', () => 1)
      expect(cache.getSync('a')).toBe(1)
    })

    it('are served stale from L1 if the load fails while the store is unavailable, even without a bus', async () => {
      let now = 1
      const its = store()
      const cache = await node({ store: its, bus: undefined as never, now: () => now, staleIfErrorMs: 60_000 })
      await cache.get('a', () => 'kept')
      await its.close()
      now += 1_000
      expect(await cache.get('a', () => Promise.reject(new Error('away')))).toBe('kept')
    })

    it('that are null or undefined are shared with all nodes', async () => {
      const [one, other] = [await node({ negativeTtlMs: 10_000 }), await node({ negativeTtlMs: 10_000 })]
      for (const [key, nothing] of [
        ['null', null],
        ['undefined', undefined],
      ] as const) {
        await one.get(key, () => nothing)
        await expect.poll(() => admin.exists(`c${prefix}:{main:${key}}`)).toBe(1)
        expect(await other.get(key, () => Promise.reject(new Error('not asked')))).toBe(nothing)
      }
    })

    it('are compressed above a size threshold, and are read back correctly', async () => {
      const [one, other] = [await node({ compressOverBytes: 1_000 }), await node()]
      const text = 'headrace '.repeat(5_000)
      await one.get('a', () => ({ text }))
      await expect.poll(() => admin.strlen(`c${prefix}:{main:a}`)).toBeGreaterThan(70)
      expect(await admin.strlen(`c${prefix}:{main:a}`)).toBeLessThan(2_000)
      expect(await other.get('a', () => null)).toEqual({ text })
    })

    it('that cannot be serialized are refused with an error code, and the next caller loads again', async () => {
      const one = await node()
      const circle: { self?: unknown } = {}
      circle.self = circle
      for (const value of [circle, Symbol(), { deep: circle }])
        await expect(one.get<unknown>('a', () => value)).rejects.toMatchObject({ code: 'cache-value-invalid' })
      expect(await one.get('a', () => 1)).toBe(1)
    })

    it('are served stale from the store while one node reloads them', async () => {
      const options = { ttlMs: 50, staleMs: 60_000, earlyRefresh: 0 }
      const one = await node(options)
      await one.get('a', () => 'old')
      await new Promise((resolve) => setTimeout(resolve, 80))
      const other = await node(options)
      const go = Promise.withResolvers<void>()
      const load = vi.fn(async () => {
        await go.promise
        return cached('new', { ttlMs: 60_000 })
      })
      expect(await other.get('a', load)).toBe('old')
      expect(await one.get('a', load)).toBe('old')
      await expect.poll(() => load).toHaveBeenCalledTimes(1)
      go.resolve()
      await expect.poll(() => one.get('a', load)).toBe('new')
      await expect.poll(() => other.get('a', load)).toBe('new')
      expect(load).toHaveBeenCalledTimes(1)
    })
  })

  describe('invalidations', () => {
    it("prevent another node's earlier load from being cached in any tier, with and without versions", async () => {
      const [reader, writer, third] = [await node(), await node(), await node()]
      for (let round = 0; round < repeatCount({ some: 20, all: 200 }); round++) {
        const key = `key-${round}`
        let truth = 'old'
        const read = Promise.withResolvers<void>()
        const go = Promise.withResolvers<void>()
        const before = reader.get(key, async () => {
          const value = truth
          read.resolve()
          await go.promise
          return value
        })
        await read.promise
        truth = 'new'
        await writer.invalidate(key, round % 2 === 0 ? round + 1 : undefined)
        go.resolve()
        await before
        for (const cache of [third, reader, writer]) expect(await cache.get(key, () => truth)).toBe('new')
      }
    })

    it('have taken effect on every node when they resolve', async () => {
      const [writer, ...readers] = [await node(), await node(), await node()]
      for (let version = 1; version <= repeatCount({ some: 20, all: 100 }); version++) {
        for (const reader of readers) await reader.get('a', () => cached(version - 1, { version: version - 1 }))
        await writer.invalidate('a', version)
        for (const reader of readers) expect(reader.getSync('a')).toBeUndefined()
        for (const reader of readers) expect(await reader.get('a', () => cached(version, { version: version }))).toBe(version)
      }
    })

    it('reach the store before the other nodes, so that no existing or joining node reads the old value back', async () => {
      for (const version of [undefined, 7]) {
        const key = `at ${version}`
        const reader = await node()
        await reader.set(key, 'old')
        const go = Promise.withResolvers<void>()
        const writer = await node({ store: watched('change', () => go.promise), storeTimeoutMs: 10_000 })
        const invalidating = writer.invalidate(key, version)
        // These round trips take long enough for a bus message to arrive, if the writer had already sent one.
        await reader.invalidate('other', 1)
        await writer.get('b', () => 1)
        const late = await node()
        expect(await late.get(key, () => 'unasked')).toBe('old')
        expect(reader.getSync(key)).toBe('old')
        go.resolve()
        await invalidating
        for (const cache of [reader, late]) expect(cache.getSync(key)).toBeUndefined()
        for (const cache of [reader, late]) expect(await cache.get(key, () => 'new')).toBe('new')
      }
    })

    it('by `clear()` empty all nodes and the store, and prevent earlier loads from refilling them', async () => {
      const [one, other] = [await node(), await node()]
      const go = Promise.withResolvers<string>()
      const begun = Promise.withResolvers<void>()
      for (const cache of [one, other, one.namespace('users')]) await cache.get('a', () => 'old')
      const slow = other.get('slow', () => {
        begun.resolve()
        return go.promise
      })
      await begun.promise
      await one.clear()
      go.resolve('old')
      expect(await slow).toBe('old')
      const late = await node()
      for (const cache of [late, other, one, one.namespace('users')]) expect(await cache.get('a', () => 'new')).toBe('new')
      for (const cache of [late, other, one]) expect(await cache.get('slow', () => 'new')).toBe('new')
      // Clearing one namespace must not affect other namespaces.
      await one.namespace('users').clear()
      expect(await one.namespace('users').get('a', () => 'newer')).toBe('newer')
      expect(await late.get('a', () => 'newer')).toBe('new')
    })

    it('by `clear()` reach a node without a bus within `l1TtlMsWithoutBus`', async () => {
      const alone = (): CacheOptions => ({ store: store(), l1TtlMsWithoutBus: 50, storeTimeoutMs: 20_000 })
      const [one, other] = [createCache(alone()), createCache(alone())]
      open.push(one, other)
      await one.get('a', () => 'old')
      expect(await other.get('a', () => 'unasked')).toBe('old')
      await one.clear()
      expect(await one.get('a', () => 'new')).toBe('new')
      await expect.poll(() => other.get('a', () => 'unasked')).toBe('new')
    })

    it('of a tag that the load sets remove the value on every node, even if they arrive during the load', async () => {
      for (const options of [{}, { bus: undefined, l1: false }]) {
        const [one, other] = [await node(options as CacheOptions), await node(options as CacheOptions)]
        const post = (text: string) => () => cached(text, { tags: ['author:7'] })
        await one.get('post', post('old'))
        await expect.poll(() => other.get('post', () => 'unasked')).toBe('old')
        await other.invalidateTag('author:7')
        expect(await one.get('post', post('new'))).toBe('new')
        const go = Promise.withResolvers<void>()
        const begun = Promise.withResolvers<void>()
        const slow = one.get('slow', async () => {
          begun.resolve()
          await go.promise
          return cached('old', { tags: ['author:7'] })
        })
        await begun.promise
        await other.invalidateTag('author:7')
        go.resolve()
        expect(await slow).toBe('old')
        for (const cache of [other, one]) expect(await cache.get('slow', post('new'))).toBe('new')
        await Promise.all([one.clear(), other.clear()])
      }
    })

    it('reject with `cache-unavailable` if the bus is down, but still take effect on the local node', async () => {
      const dead = await startRedis()
      const cache = createCache({ bus: redisCacheBus({ url: dead.url, trustMs, timeoutMs: 20_000 }) })
      open.push(cache)
      await cache.ready()
      await cache.get('a', () => 'old')
      await dead.stop()
      await expect(cache.invalidate('a')).rejects.toMatchObject({ code: 'cache-unavailable', retryable: true })
      expect(cache.getSync('a')).toBeUndefined()
    })

    it('of a tag remove all keys with that tag, on all nodes and in the store', async () => {
      const [one, other] = [await node(), await node()]
      await one.get('a', () => 'A', { tags: ['red'] })
      await one.get('b', () => 'B', { tags: ['blue'] })
      await expect.poll(() => other.get('a', () => 'unasked', { tags: ['red'] })).toBe('A')
      await other.invalidateTag('red')
      expect([one.getSync('a'), other.getSync('a')]).toEqual([undefined, undefined])
      expect(one.getSync('b')).toBe('B')
      const late = await node()
      expect(await late.get('a', () => 'A2', { tags: ['red'] })).toBe('A2')
      expect(await one.get('a', () => 'unasked', { tags: ['red'] })).toBe('A2')
      await one.invalidateTag('red', 9)
      expect(await other.get('a', ({ floor }) => cached(`floor ${floor}`, { version: floor }), { tags: ['red'] })).toBe('floor 9')
    })

    it('take effect on a node without a bus as soon as its L1 entry expires', async () => {
      const options = { l1TtlMsWithoutBus: 30 }
      const [one, other] = [
        createCache({ store: store(), storeTimeoutMs: 20_000, ...options }),
        createCache({ store: store(), storeTimeoutMs: 20_000, ...options }),
      ]
      open.push(one, other)
      await one.get('a', () => 'old', { tags: ['red'] })
      await other.get('a', () => 'unasked', { tags: ['red'] })
      await other.invalidateTag('red')
      await new Promise((resolve) => setTimeout(resolve, 40))
      expect(await one.get('a', () => 'new', { tags: ['red'] })).toBe('new')
      await other.invalidate('a', 5)
      await new Promise((resolve) => setTimeout(resolve, 40))
      expect(await one.get('a', ({ floor }) => `at ${floor}`, { tags: ['red'] })).toBe('at 5')
    })

    it('prevent later callers from receiving the result of an earlier load, even without a bus', async () => {
      const [reader, writer] = [
        createCache({ store: store(), storeTimeoutMs: 20_000 }),
        createCache({ store: store(), storeTimeoutMs: 20_000 }),
      ]
      open.push(reader, writer)
      for (let round = 0; round < 50; round++) {
        const key = `key-${round}`
        let truth = 'old'
        const read = Promise.withResolvers<void>()
        const go = Promise.withResolvers<void>()
        const load = async (): Promise<string> => {
          const value = truth
          read.resolve()
          await go.promise
          return value
        }
        const before = reader.get(key, load)
        await read.promise
        truth = 'new'
        await writer.invalidate(key, round % 2 === 0 ? 3 : undefined)
        const after = reader.get(key, load)
        go.resolve()
        expect(await after).toBe('new')
        await before
      }
    })

    it('of a tag with a version take effect locally at once, even if the node has never seen the tag', async () => {
      const mayChange = Promise.withResolvers<void>()
      const [one, other] = [await node({ store: watched('change', () => mayChange.promise) }), await node()]
      await other.set('price', 'old', { tags: ['shop'] })
      const invalidating = one.invalidateTag('shop', 7)
      expect(await one.get('price', () => 'new')).toBe('new')
      mayChange.resolve()
      await invalidating
      for (const cache of [one, other]) expect(await cache.get('price', () => 'new')).toBe('new')
    })

    it('by a `set` of a value that is not cached leave no old value behind for a concurrent `get`', async () => {
      const [one, other] = [await node({ negativeTtlMs: 0 }), await node({ negativeTtlMs: 0 })]
      for (let n = 0; n < 20; n++) {
        await other.set(`session${n}`, 'signed in')
        await Promise.all([one.set(`session${n}`, null), one.get(`session${n}`, () => null)])
        expect(await one.get(`session${n}`, () => null)).toBeNull()
      }
    })

    it('by `set` take effect in call order, even if the first call has to look up tags', async () => {
      const [one, other] = [await node(), await node()]
      await one.set('price', 0)
      await Promise.all([one.set('price', 1, { tags: ['shop'] }), one.set('price', 2)])
      expect(await other.get('price', () => 'loaded')).toBe(2)
    })

    it('by `set` write only two of many concurrent values to the store, and the last value wins', async () => {
      const fills = vi.fn()
      const one = await node({ store: watched('fill', fills) })
      const other = await node()
      await one.set('price', 0)
      fills.mockClear()
      await Promise.all(Array.from({ length: 100 }, (_, n) => one.set('price', n + 1)))
      expect(fills.mock.calls.length).toBe(2)
      expect(await other.get('price', () => 'loaded')).toBe(100)
      const unwritable = one.set('price', Symbol())
      const ends = await Promise.allSettled([one.set('price', 101), one.set('price', 102), one.set('price', Symbol()), unwritable])
      expect(ends.map(({ status }) => status)).toEqual(['fulfilled', 'fulfilled', 'rejected', 'rejected'])
      expect(await other.get('price', () => 'loaded')).toBe('loaded')
    })

    it('take effect after an earlier `set`, even if that `set` is delayed by a tag lookup', async () => {
      const other = await node()
      const one = await node({ store: slowFor('shop', other) })
      await one.set('price', 0)
      await Promise.all([one.set('price', 1, { tags: ['shop'] }), one.invalidate('price')])
      expect(await one.get('price', () => 'loaded')).toBe('loaded')
    })

    it('that follow an in-flight `set` take effect locally at once, and on every node when they resolve', async () => {
      for (const version of [undefined, 7]) {
        const [requested, mayStore] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
        const fill = async (): Promise<void> => {
          requested.resolve()
          await mayStore.promise
        }
        const [one, other] = [await node({ store: watched('fill', fill) }), await node()]
        await other.set(`at ${version}`, 'older')
        const setting = one.set(`at ${version}`, 'old')
        await requested.promise
        const invalidating = one.invalidate(`at ${version}`, version)
        expect(await one.get(`at ${version}`, () => 'new', { ttlMs: 1 })).toBe('new')
        mayStore.resolve()
        await Promise.all([setting, invalidating])
        for (const cache of [other, one]) expect(await cache.get(`at ${version}`, () => 'new')).toBe('new')
      }
    })

    it('with a version win over an earlier `set` without a version that is delayed by a tag lookup', async () => {
      const other = await node()
      const one = await node({ store: slowFor('shop', other) })
      await Promise.all([one.set('price', 'old', { tags: ['shop'] }), one.invalidate('price', 7)])
      expect(await other.get('price', () => 'new')).toBe('new')
      await Promise.all([one.set('stock', 'old', { tags: ['shop'] }), one.set('stock', 'new', { version: 7 })])
      expect(await other.get('stock', () => 'loaded')).toBe('new')
    })

    it('of a tag or by `clear()` win over an earlier `set` that is queued behind another `set`', async () => {
      const other = await node()
      const changes = [
        (cache: Cache) => cache.invalidateTag('shop'),
        (cache: Cache) => cache.clear(),
        (cache: Cache) => cache.invalidateTag('shop', 7),
      ]
      for (const change of changes) {
        const [requested, mayStore] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
        const fill = async (): Promise<void> => {
          requested.resolve()
          await mayStore.promise
        }
        const one = await node({ store: watched('fill', fill) })
        const first = one.set('price', 'older')
        await requested.promise
        const second = one.set('price', 'old', { tags: ['shop'] })
        await change(one)
        mayStore.resolve()
        await Promise.all([first, second])
        for (const cache of [other, one]) expect(await cache.get('price', () => 'new'), String(change)).toBe('new')
      }
    })

    it('without a version take effect after an earlier `set` with a version', async () => {
      const other = await node()
      const one = await node({ store: slowFor('shop', other) })
      await Promise.all([one.set('price', 'old', { tags: ['shop'], version: 7 }), one.set('price', 'new')])
      expect(await other.get('price', () => 'loaded')).toBe('new')
      await Promise.all([one.set('stock', 'old', { tags: ['shop'], version: 7 }), one.invalidate('stock')])
      expect(await other.get('stock', () => 'new')).toBe('new')
    })

    it('by `set` with a version reach the other nodes, even if the store or the local node knows a newer version', async () => {
      const [one, other, third] = [await node(), await node(), await node()]
      const at = (version: number) => () => cached(version, { version })
      await other.get('a', at(4))
      await third.get('a', at(7), { minVersion: 7 })
      await one.set('a', 5, { version: 5 })
      expect(other.getSync('a')).toBeUndefined()

      await other.get('b', at(4))
      const raised = one.invalidate('b', 7)
      await one.set('b', 5, { version: 5 })
      expect(other.getSync('b')).toBeUndefined()
      await raised
    })

    it('reach a `get` without L1 that starts while another `get` is checking the tags of the old value', async () => {
      const [requested, mayReply] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
      let slow = false
      const marks = async (tag: string): Promise<void> => {
        if (!slow || !tag.endsWith('shop')) return
        requested.resolve()
        await mayReply.promise
      }
      const [writer, reader] = [store(), watched('mark', marks)].map((its) =>
        createCache({ l1: false, store: its, storeTimeoutMs: 20_000 }),
      ) as [Cache, Cache]
      open.push(writer, reader)
      await writer.set('price', 1, { tags: ['shop'] })
      slow = true
      const first = reader.get('price', () => 'loaded')
      await requested.promise
      await writer.set('price', 2)
      const second = reader.get('price', () => 'loaded')
      mayReply.resolve()
      expect([await first, await second]).toEqual([1, 2])
    })

    it("of a tag reach a `get` without L1 that starts during an earlier load, or during that load's tag check", async () => {
      const slow = store()
      const mark = slow.mark.bind(slow)
      for (const [declares, pausesInMark] of [
        [true, false],
        [false, false],
        [false, true],
      ]) {
        const [begun, go] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
        const pass = async (): Promise<void> => {
          begun.resolve()
          await go.promise
        }
        slow.mark = async (tag, stamp) => {
          const result = await mark(tag, stamp)
          if (pausesInMark && tag.endsWith('shop')) await pass()
          return result
        }
        const [writer, reader] = [store(), slow].map((its) => createCache({ l1: false, store: its, storeTimeoutMs: 20_000 })) as [
          Cache,
          Cache,
        ]
        open.push(writer, reader)
        const key = `price ${declares} ${pausesInMark}`
        let price = 'old'
        const load = async () => {
          const value = price
          if (!pausesInMark) await pass()
          return declares ? value : cached(value, { tags: ['shop'] })
        }
        const options = declares ? { tags: ['shop'] } : {}
        const first = reader.get(key, load, options)
        await begun.promise
        price = 'new'
        await writer.invalidateTag('shop')
        const second = reader.get(key, load, options)
        go.resolve()
        expect([await first, await second]).toEqual(['old', 'new'])
      }
    })

    it('by `set` without a version still apply if a `set` with an outdated version replaces them in the queue', async () => {
      const [one, other] = [await node({ bus: undefined as never }), await node({ bus: undefined as never, l1: false })]
      await other.set('a', 'first', { version: 9 })
      await Promise.all([one.set('a', 'second'), one.set('a', 'third'), one.set('a', 'outdated', { version: 2 })])
      expect(await other.get('a', () => 'third')).toBe('third')
    })

    it.each([
      [2, 'staleMs'],
      [undefined, 'staleMs'],
      [undefined, 'staleIfErrorMs'],
    ])('with version %s leave no stale value for %s on a node without a bus', async (version, option) => {
      let now = 1
      const options = { bus: undefined as never, now: () => now, [option]: 3_600_000 }
      const [one, other] = [await node(options), await node(options)]
      await other.get('a', () => cached('old', { version: 1 }))
      await one.invalidate('a', version)
      now += 1_000
      for (let n = 0; n < 2; n++) await expect(other.get('a', () => Promise.reject(new Error('away')))).rejects.toThrow('away')
    })

    it('cannot be checked by a node without a bus that is at `loadsMax`, so that node serves its stale value', async () => {
      let now = 1
      const cache = await node({ bus: undefined as never, now: () => now, loadsMax: 1, staleIfErrorMs: 60_000 })
      await cache.get('a', () => 'old')
      now += 1_000
      const slow = Promise.withResolvers<string>()
      const loading = cache.get('b', () => slow.promise)
      const results = Promise.allSettled([cache.get('a', () => 'new'), cache.get('a', () => 'new', { staleIfErrorMs: 0 })])
      slow.resolve('b')
      await loading
      expect(await results).toMatchObject([{ value: 'old' }, { reason: { code: 'cache-busy' } }])
    })

    it('beyond `pendingChangesMax` still reach a store that is available', async () => {
      const cache = await node({ pendingChangesMax: 2 })
      await cache.set('k2', 'old')
      await cache.change(['k0', 'k1', 'k2'].map((name) => ({ kind: 'key', name, version: null })))
      expect(await cache.get('k2', () => 'new')).toBe('new')
    })

    it("of a tag take effect locally after a retry, even if a `get` was reading the tag's invalidation mark", async () => {
      let [row, refuses] = ['old', false]
      let onMark: (() => void) | null = null
      const real = watched('change', () => (refuses ? Promise.reject(new Error('lost')) : null))
      const mark: CacheStore['mark'] = (tag, stamp) => {
        if (tag.endsWith('ann')) onMark?.()
        return real.mark(tag, stamp)
      }
      const one = await node({ store: new Proxy(real, { get: (_, name: keyof CacheStore) => (name === 'mark' ? mark : real[name]) }) })
      const other = await node()
      const get = (cache: Cache): Promise<string> => cache.get('a', () => row, { tags: ['ann'] })
      await get(other)
      onMark = () => {
        ;[onMark, row, refuses] = [null, 'new', true]
        one.invalidateTag('ann').catch(() => {})
      }
      await get(one)
      refuses = false
      await expect.poll(() => get(other), { interval: 5 }).toBe('new')
      expect(await get(one)).toBe('new')
    })

    it("of other tags cause no reload if they arrive while a tag's invalidation mark is being read", async () => {
      let busy: Cache | undefined
      const meddling = watched('mark', (tag: string) => tag.endsWith('ann') && busy?.invalidateTag('bob'))
      const cache = storeOnly({ store: meddling })
      await cache.get('a', () => 'first', { tags: ['ann'] })
      busy = cache
      expect(await cache.get('a', () => 'second', { tags: ['ann'] })).toBe('first')
    })

    it.each([undefined, 5])('reach a `get` without L1 that joins a load whose result is not cached: version %s', async (version) => {
      const [reader, writer] = [storeOnly({ negativeTtlMs: 0 }), storeOnly()]
      const [began, read] = [Promise.withResolvers<void>(), Promise.withResolvers<null>()]
      let load = (): Promise<string | null> => {
        began.resolve()
        return read.promise
      }
      const first = reader.get('a', () => load())
      await began.promise
      load = async () => 'ann'
      await writer.invalidate('a', version)
      const second = reader.get('a', load)
      read.resolve(null)
      expect(await second).toBe('ann')
      await first
    })

    it.each(['invalidateTag', 'clear'] as const)('by %s allow a value with a lower version to replace the old value', async (how) => {
      const cache = storeOnly()
      const get = (version: number): Promise<number> => cache.get('a', () => cached(version, { version }), { tags: ['ann'] })
      await get(41)
      await cache[how]('ann')
      expect([await get(30), await get(31)]).toEqual([30, 30])
    })

    it('by `set` make the new value available to all nodes', async () => {
      const [one, other] = [await node(), await node()]
      await other.get('a', () => cached('old', { version: 1 }))
      await one.set('a', 'five', { version: 5 })
      expect(other.getSync('a')).toBeUndefined()
      expect(await other.get('a', () => 'unasked')).toBe('five')
      expect(one.getSync('a')).toBe('five')
      await other.set('a', 'four', { version: 4 })
      expect(await one.get('a', () => 'unasked')).toBe('five')
      await other.set('a', 'plain')
      expect(await one.get('a', () => 'unasked')).toBe('plain')
    })
  })

  describe('namespaces', () => {
    it('are refused to an app with a different serializer, and that app continues without the store', async () => {
      const msgpack: Serializer = {
        id: 'other-1',
        write: (value) => Buffer.from(`!${JSON.stringify(value)}`),
        read: (bytes) => JSON.parse(Buffer.from(bytes).toString().slice(1)),
      }
      const one = await node()
      await one.namespace('prices').get('a', () => 1)
      const other = createCache({ store: store(), bus: bus(), storeTimeoutMs: 20_000 })
      open.push(other)
      const prices = other.namespace('prices', { serializer: msgpack })
      await expect(other.ready()).rejects.toMatchObject({ code: 'cache-namespace-taken', message: expect.stringContaining("'json'") })
      expect(await prices.get('a', () => 2)).toBe(2)
      const third = await node()
      expect(await third.namespace('prices').get('a', () => 3)).toBe(1)
    })
  })

  describe('when Redis is paused', () => {
    it('L1 hits continue, misses time out and then skip the store, and the cache recovers automatically', async () => {
      // Without `storeTimeoutMs`, a miss would wait for the Redis client's timeout, and fail earlier at `hardTimeoutMs`.
      const cache = await node({ store: store(60_000), bus: bus(true), storeTimeoutMs: 100, breakerFailures: 3 })
      await cache.get('hot', () => 'value')
      server.pause()
      try {
        for (let i = 0; i < 12; i++) {
          expect(await cache.get(`cold-${i}`, () => i)).toBe(i)
          expect(cache.getSync('hot')).toBe('value')
        }
        expect(cache.stats().storeSkipped).toBeGreaterThan(0)
      } finally {
        server.resume()
      }
      let lookups = 0
      const missed = async (): Promise<number> => {
        const before = cache.stats().storeErrors + cache.stats().storeSkipped
        await cache.get(`back-${lookups++}`, () => 1)
        return cache.stats().storeErrors + cache.stats().storeSkipped - before
      }
      await expect.poll(missed).toBe(0)
    })

    it('an invalidation fails within its timeout, takes effect locally, and reaches the other nodes after recovery', async () => {
      const longTimeoutNode = await node()
      for (const key of ['a', 'b']) await longTimeoutNode.set(key, 'old')
      const [writer, reader] = [await node({ bus: bus(true), storeTimeoutMs: 100 }), await node({ bus: bus(true), storeTimeoutMs: 100 })]
      for (const cache of [writer, reader]) for (const key of ['a', 'b']) await cache.get(key, () => 'old')
      server.pause()
      const results = await Promise.allSettled([writer.invalidate('a', 3), writer.invalidate('b')])
      const reason = { retryable: true, message: expect.stringContaining('within 100 ms') }
      for (const result of results) expect(result).toMatchObject({ status: 'rejected', reason })
      expect([writer.getSync('a'), writer.getSync('b')]).toEqual([undefined, undefined])
      server.resume()
      await expect.poll(() => [reader.getSync('a'), reader.getSync('b')]).toEqual([undefined, undefined])
      for (const cache of [reader, writer, longTimeoutNode])
        for (const key of ['a', 'b']) await expect.poll(() => cache.get(key, () => 'new')).toBe('new')
    })

    it("a node with `whenBusLost: 'bypass'` serves no outdated value, while a default node keeps serving from L1", async () => {
      const strict = await node({ whenBusLost: 'bypass', bus: bus(true), storeTimeoutMs: 100 })
      const lax = await node({ bus: bus(true), storeTimeoutMs: 100 })
      for (const cache of [strict, lax]) {
        const nearby = async (): Promise<unknown> => (await cache.get('a', () => 'old')) && cache.getSync('a')
        await expect.poll(nearby).toBe('old')
      }
      server.pause()
      try {
        await expect.poll(() => strict.getSync('a')).toBeUndefined()
        expect(lax.getSync('a')).toBe('old')
        expect(await strict.get('a', () => 'new')).toBe('new')
      } finally {
        server.resume()
      }
      await expect.poll(() => strict.getSync('a')).toBeDefined()
    })
  })

  describe("a node with `whenBusLost: 'bypass'` that has lost the bus", () => {
    async function cutOff(options: CacheOptions): Promise<Cache> {
      const proxy = await TcpProxy.to(server.port)
      onTestFinished(() => proxy.close())
      const its = redisCacheBus({ url: `redis://127.0.0.1:${proxy.port}`, prefix: `apart${prefix}:`, trustMs: 20_000, timeoutMs: 20_000 })
      const cache = await node({ whenBusLost: 'bypass', bus: its, ...options })
      proxy.cut()
      await expect.poll(() => its.trustedUntil(), { interval: 2 }).toBe(0)
      return cache
    }

    it('does not let a caller join a load that is already in flight', async () => {
      const [writer, reader] = [await node(), await cutOff({})]
      const [begun, go] = [Promise.withResolvers<void>(), Promise.withResolvers<string>()]
      const slow = (): Promise<string> => {
        begun.resolve()
        return go.promise
      }
      const before = reader.get('a', slow, { tags: ['t'] })
      await begun.promise
      await writer.invalidateTag('t')
      const after = reader.get('a', () => 'new', { tags: ['t'] })
      go.resolve('old')
      expect([await before, await after]).toEqual(['old', 'new'])
    })

    it('sees the effect of `clear()` immediately', async () => {
      const [writer, reader] = [await node(), await cutOff({ l1TtlMsWithoutBus: 60_000 })]
      await reader.get('a', () => 'old')
      await writer.clear()
      expect(await reader.get('a', () => 'new')).toBe('new')
    })
  })

  describe('when Redis loses its data', () => {
    it('after a flush, loads that started earlier are not cached, and L1 is emptied', async () => {
      const [one, other] = [await node(), await node()]
      await one.get('a', () => 'kept in L1')
      const read = Promise.withResolvers<void>()
      const go = Promise.withResolvers<void>()
      const before = one.get('b', async () => {
        read.resolve()
        await go.promise
        return 'read before'
      })
      await read.promise
      await admin.flushall()
      await other.invalidate('b', 4)
      go.resolve()
      await before
      expect(await other.get('b', () => 'new')).toBe('new')
      expect(await one.get('b', () => 'new')).toBe('new')
      expect(one.getSync('a')).toBeUndefined()
    })

    it('after a restart without data, all nodes reconnect and still enforce their version floors', async () => {
      const [one, other] = [await node(), await node()]
      await one.invalidate('a', 7)
      await server.restart({ hard: true })
      let replica = 5
      await expect.poll(() => other.ready().then(() => admin.ping())).toBe('PONG')
      const load = ({ floor }: { floor: number }) => cached(`read ${replica}, floor ${floor}`, { version: replica++ })
      expect(await other.get('a', load)).toBe('read 7, floor 7')
      let round = 0
      const shared = async (): Promise<string> => {
        const key = `after ${round++}`
        await other.get(key, () => 'loaded by other')
        return one.get(key, () => 'loaded by one')
      }
      await expect.poll(shared).toBe('loaded by other')
    })
  })

  describe('under concurrent reads and writes', () => {
    it('no read is older than an acknowledged write, with 2 writers, 32 readers and a replica lag of up to 100 ms', async () => {
      const random = createRandom(testSeed)
      const context = `HEADRACE_SEED=${random.seed} npx vitest run src/components/cache/tiers.ci.test.ts`
      const keys = ['a', 'b', 'c', 'd']
      const primary = new Map(keys.map((key) => [key, 0]))
      const replica = new Map(keys.map((key) => [key, 0]))
      const acknowledged = new Map(keys.map((key) => [key, 0]))
      const nodes = await Promise.all(Array.from({ length: 4 }, () => node({ whenBusLost: 'bypass', ttlMs: 5_000 })))
      const readsWanted = repeatCount({ some: 1_500, all: 3_000 })
      let reads = 0
      const loads =
        (key: string) =>
        async ({ floor }: { floor: number }) => {
          await new Promise((resolve) => setTimeout(resolve, random.int(4)))
          // Most loads read the replica, unless the replica is behind the key's version floor. All other loads read the primary.
          const value = replica.get(key) ?? 0
          const version = value >= floor && random.chance(0.8) ? value : (primary.get(key) ?? 0)
          return cached(version, { version: version })
        }
      const writer = async (own: readonly string[], place: number): Promise<void> => {
        while (reads < readsWanted) {
          const key = random.pick(own)
          const version = (primary.get(key) ?? 0) + 1
          primary.set(key, version)
          setTimeout(() => replica.set(key, Math.max(replica.get(key) ?? 0, version)), random.int(100))
          await (nodes[place] as Cache).invalidate(key, version)
          acknowledged.set(key, version)
          await new Promise((resolve) => setTimeout(resolve, random.int(20)))
        }
      }
      const reader = async (place: number): Promise<void> => {
        const cache = nodes[place % nodes.length] as Cache
        while (reads < readsWanted) {
          const key = random.pick(keys)
          const least = acknowledged.get(key) ?? 0
          const value = await cache.get(key, loads(key))
          expect(value, `${context}: key ${key}`).toBeGreaterThanOrEqual(least)
          const nearby = cache.getSync<number>(key)
          if (nearby !== undefined) expect(nearby, context).toBeGreaterThanOrEqual(least)
          reads++
          if (random.chance(0.3)) await new Promise((resolve) => setTimeout(resolve, random.int(5)))
        }
      }
      await Promise.all([writer(['a', 'b'], 0), writer(['c', 'd'], 1), ...Array.from({ length: 32 }, (_, place) => reader(place))])
      const hits = nodes.reduce((sum, cache) => sum + cache.stats().hits, 0)
      expect(hits).toBeGreaterThan(reads / 20)
    })
  })
})
