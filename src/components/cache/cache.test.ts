import { runInNewContext } from 'node:vm'
import { afterEach, describe, expect, it, vi } from 'vitest'
import { repeatCount } from '../../../test/support/tiers.ts'
import { createRandom } from '../../std/random.ts'
import { testSeed } from '../../../test/support/random-seed.ts'
import { assertNoStaleReads } from '../../../test/support/cache/coherence-harness.ts'
import { type Cache, type CacheOptions, createCache, type Load, cached } from './index.ts'

const open: Cache[] = []
let clock = 0

function cacheOf(options: CacheOptions = {}): Cache {
  clock = 1_000
  const cache = createCache({ now: () => clock, ...options })
  open.push(cache)
  return cache
}

afterEach(async () => {
  for (const cache of open.splice(0)) await cache.close()
})

/** Creates a load function whose calls stay pending until the test resolves or rejects them. */
function gate<T>(): {
  readonly load: Load<T>
  readonly calls: () => number
  readonly begun: (count?: number) => Promise<void>
  readonly end: (value: T, call?: number) => void
  readonly fail: (error: unknown, call?: number) => void
  readonly floors: number[]
} {
  const pendingLoads: PromiseWithResolvers<T>[] = []
  const floors: number[] = []
  return {
    load: ({ floor }) => {
      floors.push(floor)
      const pendingLoad = Promise.withResolvers<T>()
      pendingLoads.push(pendingLoad)
      return pendingLoad.promise
    },
    calls: () => pendingLoads.length,
    begun: (count = 1) => expect.poll(() => pendingLoads.length, { interval: 1 }).toBeGreaterThanOrEqual(count),
    end: (value, call = pendingLoads.length) => pendingLoads[call - 1]?.resolve(value),
    fail: (error, call = pendingLoads.length) => pendingLoads[call - 1]?.reject(error),
    floors,
  }
}

it('`clear()` invalidates all keys, including those of namespaces, and does not cache loads that started earlier', async () => {
  const cache = cacheOf()
  const users = cache.namespace('users')
  const { load, begun, end } = gate<string>()
  await cache.get('a', () => 1)
  await users.get('a', () => 1)
  const before = cache.get('slow', load)
  await begun()
  await cache.clear()
  end('old')
  expect(await before).toBe('old')
  expect([cache.getSync('a'), cache.getSync('slow'), users.getSync('a')]).toEqual([undefined, undefined, undefined])
  await cache.get('a', () => 2)
  await users.get('a', () => 2)
  await users.clear()
  expect([cache.getSync('a'), users.getSync('a')]).toEqual([2, undefined])
})

it('no value from before a write is served after the write is acknowledged', () => assertNoStaleReads([createCache()], true))

it('no stale value is served after the write that invalidated it is acknowledged, even with `staleMs`', () =>
  assertNoStaleReads([createCache({ ttlMs: 1, staleMs: 60_000 })], true))

describe('get', () => {
  it('loads a key once, and then serves it from memory', async () => {
    const cache = cacheOf()
    const load = vi.fn(() => ({ left: 3 }))
    expect(await cache.get('a', load)).toEqual({ left: 3 })
    expect(await cache.get('a', load)).toEqual({ left: 3 })
    expect(cache.getSync('a')).toEqual({ left: 3 })
    expect(load).toHaveBeenCalledTimes(1)
    expect(cache.stats()).toMatchObject({ hits: 2, misses: 1, loads: 1, entries: 1 })
  })

  it('loads a key once for all concurrent callers', async () => {
    const cache = cacheOf()
    const { load, calls, begun, end } = gate<number>()
    const gets = Array.from({ length: 1_000 }, () => cache.get('a', load))
    await begun()
    end(7)
    expect(new Set(await Promise.all(gets))).toEqual(new Set([7]))
    expect(calls()).toBe(1)
    expect(cache.stats()).toMatchObject({ joined: 999, waiting: 0, loading: 0 })
  })

  it('reloads a key after its time to live has expired', async () => {
    const cache = cacheOf({ ttlMs: 100, earlyRefresh: 0 })
    let value = 0
    const load = (): number => ++value
    expect(await cache.get('a', load)).toBe(1)
    clock += 99
    expect(await cache.get('a', load)).toBe(1)
    clock += 1
    expect(cache.getSync('a')).toBeUndefined()
    expect(await cache.get('a', load)).toBe(2)
  })

  it("rejects all waiting callers with the load's error, and loads again for the next caller", async () => {
    const cache = cacheOf()
    const { load, begun, fail, end } = gate<number>()
    const gets = [cache.get('a', load), cache.get('a', load)]
    await begun()
    fail(new Error('database is gone'))
    for (const one of await Promise.allSettled(gets))
      expect(one).toMatchObject({ status: 'rejected', reason: { message: 'database is gone' } })
    const next = cache.get('a', load)
    await begun(2)
    end(1)
    expect(await next).toBe(1)
  })

  it('returns a rejected promise if the load throws synchronously', async () => {
    const cache = cacheOf()
    await expect(
      cache.get('a', () => {
        throw new Error('at once')
      }),
    ).rejects.toThrow('at once')
    expect(cache.stats()).toMatchObject({ loading: 0, waiting: 0, loadErrors: 1 })
  })

  it('returns frozen values, because all callers share them', async () => {
    const cache = cacheOf()
    const value = await cache.get('a', () => ({ inner: { list: [1] } }))
    expect(() => value.inner.list.push(2)).toThrow(TypeError)
    expect(Object.isFrozen(value.inner)).toBe(true)
    const loose = cache.namespace('loose', { freeze: false })
    expect(Object.isFrozen(await loose.get('a', () => ({ inner: 1 })))).toBe(false)
  })

  describe('a value that cannot be frozen', () => {
    const made = () => ({
      rows: [{ at: new Date(5) }],
      map: new Map([['k', { bytes: Buffer.from('ab') }]]),
      set: new Set([1]),
      numbers: new Float64Array([1.5]),
      view: new DataView(new ArrayBuffer(4), 2),
      fixed: { a: 1 },
    })
    type Value = ReturnType<typeof made>
    const spoil = (value: Value | undefined): void => {
      expect(value).toStrictEqual(made())
      value?.rows[0]?.at.setTime(0)
      value?.map.get('k')?.bytes.fill(0)
      value?.map.clear()
      value?.set.add(2)
      value?.numbers.fill(0)
      value?.view.setInt8(0, 1)
    }

    it('is copied, so that changes by its writer or by a reader do not affect other callers', async () => {
      const cache = cacheOf()
      for (const value of await Promise.all([cache.get('joined', made), cache.get('joined', made)])) spoil(value)
      spoil(await cache.get('loaded', made))
      const original = made()
      await cache.set('set', original)
      spoil(original)
      for (const key of ['joined', 'loaded', 'set', 'joined', 'loaded', 'set']) {
        spoil(await cache.get<Value>(key, () => Promise.reject(new Error('no hit'))))
        spoil(cache.getSync(key))
        spoil((await cache.getMany<Value>([key], () => new Map())).get(key))
      }
      const [one, other] = [cache.getSync<Value>('set'), cache.getSync<Value>('set')]
      expect([Object.isFrozen(one?.rows), one?.fixed === other?.fixed]).toEqual([true, true])
    })

    it('is also copied if it is stale, or if L1 does not store it', async () => {
      const cache = cacheOf()
      await cache.set('a', made(), { ttlMs: 1 })
      clock += 10
      for (const options of [{ staleIfErrorMs: 60_000 }, { staleMs: 60_000 }, { staleMs: 60_000 }])
        spoil(await cache.get<Value>('a', () => Promise.reject(new Error('away')), options))
      const unkept = () => cache.get('b', () => cached({ list: [1] }, { ttlMs: 0 }))
      const [one, other] = await Promise.all([unkept(), unkept()])
      one.list.push(2)
      expect(other).toEqual({ list: [1] })
    })

    it('keeps its structure when copied: cycles, deep nesting, unusual property names, other realms and classes', async () => {
      class Ranks extends Map {}
      const [cache, at, ranks] = [cacheOf(), new Date(5), new Ranks()]
      const value = Object.assign(JSON.parse('{"__proto__":[]}'), {
        at,
        again: at,
        ranks,
        bare: Object.assign(Object.create(null), { at }),
      })
      Object.assign(value, { self: new Set([value]), foreign: runInNewContext('({ at: new Date(7) })'), deep: at })
      value.page = Object.assign([at], { total: 7 })
      Reflect.get(value, '__proto__').push(at)
      for (let depth = 0; depth < 20_000; depth++) value.deep = [value.deep]
      await cache.set('a', value)
      const copy = cache.getSync<typeof value>('a')
      expect([copy.at === at, copy.foreign.at === value.foreign.at]).toEqual([false, false])
      for (const same of [copy.again, copy.bare.at, Reflect.get(copy, '__proto__')[0]]) expect(same).toBe(copy.at)
      expect(copy.page.total).toBe(7)
      expect([copy.self.has(copy), copy.ranks === ranks, copy.foreign.at.getTime()]).toEqual([true, true, 7])
      expect([Object.getPrototypeOf(copy), Object.getPrototypeOf(copy.bare)]).toEqual([Object.prototype, null])
    })

    it('is shared without copying in a namespace with `freeze: false`', async () => {
      const loose = cacheOf().namespace('loose', { freeze: false })
      expect(await loose.get('a', made)).toBe(loose.getSync('a'))
    })
  })

  it('isolates namespaces from each other', async () => {
    const cache = cacheOf()
    const other = cache.namespace('other')
    expect(await cache.get('a', () => 1)).toBe(1)
    expect(await other.get('a', () => 2)).toBe(2)
    await other.invalidate('a')
    expect(cache.getSync('a')).toBe(1)
    expect(other.getSync('a')).toBeUndefined()
    expect(cache.namespace('other')).toBe(other)
  })
})

describe('versions and version floors', () => {
  it('never caches the result of a load that started before an invalidation', async () => {
    const cache = cacheOf()
    for (let round = 0; round < repeatCount({ some: 20, all: 200 }); round++) {
      const key = `key-${round}`
      const { load, begun, end } = gate<string>()
      const before = cache.get(key, load)
      await begun()
      await cache.invalidate(key)
      end('old')
      expect(await before).toBe('old')
      expect(cache.getSync(key)).toBeUndefined()
      expect(await cache.get(key, () => 'new')).toBe('new')
    }
  })

  it('never caches the result of a load that started before a command raised the version floor', async () => {
    const cache = cacheOf()
    for (let round = 0; round < repeatCount({ some: 20, all: 200 }); round++) {
      const key = `key-${round}`
      const { load, begun, end, floors } = gate<string>()
      const before = cache.get(key, load)
      await begun()
      await cache.invalidate(key, 41 + round)
      end('old')
      expect(await before).toBe('old')
      expect(cache.getSync(key)).toBeUndefined()
      expect(floors).toEqual([0])
      expect(await cache.get(key, ({ floor }) => `at ${floor}`)).toBe(`at ${41 + round}`)
    }
  })

  it('never returns the result of an earlier load to a caller that arrives after the floor was raised', async () => {
    const cache = cacheOf()
    const { load, begun, end, calls } = gate<string>()
    const before = cache.get('a', load)
    await begun()
    await cache.invalidate('a', 5)
    const after = cache.get('a', load)
    await begun(2)
    end('new', 2)
    end('old', 1)
    expect(await before).toBe('old')
    expect(await after).toBe('new')
    expect(cache.getSync('a')).toBe('new')
    expect(calls()).toBe(2)
  })

  it('caches the result of a load that started before the floor was raised, if its version is high enough', async () => {
    const cache = cacheOf()
    const { load, begun, end } = gate<ReturnType<typeof cached<string>>>()
    const getting = cache.get<string>('a', load as unknown as Load<string>)
    await begun()
    await cache.invalidate('a', 5)
    end(cached('read at 5', { version: 5 }))
    expect(await getting).toBe('read at 5')
    expect(cache.getSync('a')).toBe('read at 5')
  })

  it('does not invalidate an entry whose version is at or above the floor', async () => {
    const cache = cacheOf()
    await cache.get('a', () => cached('nine', { version: 9 }))
    await cache.invalidate('a', 8)
    expect(cache.getSync('a')).toBe('nine')
    await cache.invalidate('a', 9)
    expect(cache.getSync('a')).toBe('nine')
    await cache.invalidate('a', 10)
    expect(cache.getSync('a')).toBeUndefined()
  })

  it('repeats a load that reads a version below the floor from a lagging replica', async () => {
    const cache = cacheOf({ now: () => performance.now() })
    await cache.invalidate('a', 3)
    let replica = 1
    const load = vi.fn(({ floor }: { floor: number }) => cached(`floor ${floor}`, { version: replica++ }))
    expect(await cache.get('a', load)).toBe('floor 3')
    expect(load).toHaveBeenCalledTimes(3)
    expect(cache.stats().repeats).toBe(2)
  })

  it('fails with `cache-below-floor` if the replica does not catch up', async () => {
    const cache = cacheOf({ now: () => performance.now(), loadTimeoutMs: 60 })
    await cache.invalidate('a', 3)
    await expect(cache.get('a', () => cached('old', { version: 2 }))).rejects.toMatchObject({ code: 'cache-below-floor', retryable: true })
    expect(cache.getSync('a')).toBeUndefined()
  })

  it('keeps the highest floor if invalidations are duplicated or arrive out of order', async () => {
    const cache = cacheOf()
    await cache.invalidate('a', 7)
    await cache.invalidate('a', 6)
    await cache.invalidate('a', 7)
    expect(cache.floor('a')).toBe(7)
    expect(cache.stats().raises).toBe(1)
  })

  it('never returns a value older than `minVersion`, so that a caller can read its own writes', async () => {
    const cache = cacheOf()
    await cache.get('a', () => cached('four', { version: 4 }))
    expect(await cache.get('a', () => 'unasked', { minVersion: 4 })).toBe('four')
    const load = vi.fn(({ floor }: { floor: number }) => cached(`read at ${floor}`, { version: floor }))
    expect(await cache.get('a', load, { minVersion: 6 })).toBe('read at 6')
    expect(cache.floor('a')).toBe(0)
  })

  it('does not let a caller with `minVersion` join a load that started earlier', async () => {
    const cache = cacheOf()
    const { load, begun, end } = gate<string>()
    const before = cache.get('a', load)
    await begun()
    const mine = cache.get('a', load, { minVersion: 3 })
    await begun(2)
    end('before', 1)
    end('mine', 2)
    expect([await before, await mine]).toEqual(['before', 'mine'])
  })

  it('serves callers that joined a load with `minVersion`, while the first caller still waits for its version', async () => {
    const cache = cacheOf()
    let version = 3
    const load = () => cached(`read ${version}`, { version })
    const mine = cache.get('a', load, { minVersion: 9 })
    expect(await cache.get('a', load)).toBe('read 3')
    version = 9
    expect(await mine).toBe('read 9')
  })

  it('lets a null result replace an expired value that has a version', async () => {
    const cache = cacheOf({ ttlMs: 100 })
    await cache.get('a', () => cached('row', { version: 7 }))
    clock += 100
    await cache.get('a', () => null)
    expect(cache.getSync('a')).toBeNull()
  })

  it("does not let one caller's `minVersion` raise the floor for other callers", async () => {
    const cache = cacheOf()
    await cache.get('a', () => 'plain', { minVersion: 2 ** 53 - 1 })
    expect(cache.floor('a')).toBe(0)
    await cache.invalidate('a', 1)
    expect(cache.getSync('a')).toBeUndefined()
  })

  it('runs at most two concurrent loads for a key that is invalidated continuously', async () => {
    const cache = cacheOf()
    const { load, begun, end, calls } = gate<string>()
    const gets = [cache.get('a', load)]
    for (let version = 1; version <= 50; version++) {
      await cache.invalidate('a', version)
      gets.push(cache.get('a', load), cache.get('a', load))
    }
    await begun(2)
    expect(calls()).toBe(2)
    end('first', 1)
    await begun(3)
    end('second', 2)
    end('third', 3)
    const values = await Promise.all(gets)
    expect(values.at(-1)).toBe('third')
    expect(calls()).toBe(3)
    expect(cache.getSync('a')).toBe('third')
  })

  it('serves a stale value below the floor only if `staleAfterRaiseMs` allows it', async () => {
    const cache = cacheOf({ staleMs: 10_000, staleIfErrorMs: 10_000 })
    const counts = cache.namespace('counts', { staleAfterRaiseMs: 50 })
    for (const namespace of [cache, counts]) {
      await namespace.get('a', () => 'old')
      await namespace.invalidate('a', 1)
    }
    clock += 49
    const { load, begun, end } = gate<string>()
    expect(await counts.get('a', load)).toBe('old')
    const strict = cache.get('a', load)
    await begun(2)
    end('new', 1)
    end('new', 2)
    expect(await strict).toBe('new')
    await expect.poll(() => counts.getSync('a')).toBe('new')
    await counts.invalidate('a', 2)
    clock += 50
    expect(await counts.get('a', () => 'newer')).toBe('newer')
  })
})

describe('set', () => {
  it('raises the version floor to its version, and ignores a value with an older version', async () => {
    const cache = cacheOf()
    await cache.set('a', 'five', { version: 5 })
    await cache.set('a', 'four', { version: 4 })
    expect(cache.getSync('a')).toBe('five')
    expect(cache.floor('a')).toBe(5)
  })

  it('is not overwritten by a load that started earlier', async () => {
    const cache = cacheOf()
    const { load, begun, end } = gate<string>()
    const getting = cache.get('a', load)
    await begun()
    void cache.set('a', 'set')
    expect(cache.getSync('a')).toBe('set')
    end('loaded before')
    await getting
    expect(cache.getSync('a')).toBe('set')
  })
})

describe('tags', () => {
  it('invalidate all entries that carry them', async () => {
    const cache = cacheOf()
    for (const [key, tags] of [
      ['a', ['red']],
      ['b', ['red', 'blue']],
      ['c', ['blue']],
    ] as const)
      await cache.get(key, () => key, { tags })
    await cache.invalidateTag('red')
    expect(['a', 'b', 'c'].map((key) => cache.getSync(key))).toEqual([undefined, undefined, 'c'])
  })

  it('have version floors, as keys do', async () => {
    const cache = cacheOf()
    await cache.get('a', () => cached('six', { version: 6 }), { tags: ['red'] })
    await cache.invalidateTag('red', 6)
    expect(cache.getSync('a')).toBe('six')
    await cache.invalidateTag('red', 7)
    expect(cache.getSync('a')).toBeUndefined()
    expect(await cache.get('a', ({ floor }) => cached(`floor ${floor}`, { version: floor }), { tags: ['red'] })).toBe('floor 7')
  })

  it('keep a version floor that was raised before any value was cached, even after `clear()`', async () => {
    const cache = cacheOf()
    const floor = () => cache.get('a', (context) => context.floor, { tags: ['t'] })
    await cache.invalidateTag('t', 5)
    expect(await floor()).toBe(5)
    await cache.clear()
    expect(await floor()).toBe(5)
    await cache.set('b', 'set', { tags: ['t'] })
    expect(cache.getSync('b')).toBe('set')
  })

  it('prevent a load that started before their invalidation from being cached, or joined by new callers', async () => {
    const cache = cacheOf()
    const { load, begun, end } = gate<string>()
    const before = cache.get('a', load, { tags: ['red'] })
    await begun()
    await cache.invalidateTag('red')
    const after = cache.get('a', load, { tags: ['red'] })
    await begun(2)
    end('old', 1)
    end('new', 2)
    expect([await before, await after]).toEqual(['old', 'new'])
    expect(cache.getSync('a')).toBe('new')
  })

  it('can be set by the load, as can the time to live', async () => {
    const cache = cacheOf({ ttlMs: 1_000, earlyRefresh: 0 })
    await cache.get('a', () => cached('old', { tags: ['red'], ttlMs: 5_000 }))
    clock += 4_999
    expect(cache.getSync('a')).toBe('old')
    await cache.invalidateTag('red')
    expect(cache.getSync('a')).toBeUndefined()
    await cache.get('b', () => cached('short', { ttlMs: 10 }))
    await cache.get('c', () => cached('once', { ttlMs: 0 }))
    expect([cache.getSync('b'), cache.getSync('c')]).toEqual(['short', undefined])
    clock += 10
    expect(cache.getSync('b')).toBeUndefined()
  })

  it('that a load sets prevent caching only if they were invalidated during that load', async () => {
    const cache = cacheOf()
    const { load, begun, end } = gate<ReturnType<typeof cached<string>>>()
    const before = cache.get('a', load)
    const other = cache.get('b', load)
    await begun(2)
    clock += 1
    await cache.invalidateTag('red')
    end(cached('old', { tags: ['red'] }), 1)
    end(cached('blue', { tags: ['blue'] }), 2)
    expect([await before, await other]).toEqual(['old', 'blue'])
    expect([cache.getSync('a'), cache.getSync('b')]).toEqual([undefined, 'blue'])
  })

  it('that a load sets make callers that joined after their invalidation call their own load function', async () => {
    const cache = cacheOf({ loadsMax: 1 })
    const { load, begun, end, calls } = gate<ReturnType<typeof cached<string>>>()
    const before = cache.get('a', load)
    await begun()
    await cache.invalidateTag('red')
    clock += 1
    const own = vi.fn(() => cached('new', { tags: ['red'] }))
    const after = [cache.get('a', own), cache.get('a', own)]
    end(cached('old', { tags: ['red'] }))
    expect(await before).toBe('old')
    expect([...(await Promise.all(after)), cache.getSync('a')]).toEqual(['new', 'new', 'new'])
    // The first caller's load function must not be called again. That caller already has its result, and may have closed the
    // resource that its load function reads from.
    expect([calls(), own.mock.calls.length]).toEqual([1, 1])
    expect(cache.stats()).toMatchObject({ loading: 0, waiting: 0 })
  })

  it('that a load sets have version floors, and a result below such a floor is loaded again', async () => {
    const cache = cacheOf()
    await cache.get('first', () => 1, { tags: ['red'] })
    await cache.invalidateTag('red', 7)
    clock += 1
    let replica = 6
    const load = ({ floor }: { floor: number }) => cached(`read ${replica}, floor ${floor}`, { version: replica++, tags: ['red'] })
    expect(await cache.get('a', load)).toBe('read 7, floor 7')
    expect(await cache.get('b', () => cached('unsaid', { tags: ['red'] }))).toBe('unsaid')
    expect(cache.getSync('b')).toBe('unsaid')
  })

  it('are limited in number: L1 is flushed when `tagsMax` is exceeded', async () => {
    const cache = cacheOf({ tagsMax: 16 })
    for (let i = 0; i < 17; i++) await cache.get(`k${i}`, () => i, { tags: [`t${i}`] })
    expect(cache.stats()).toMatchObject({ flushes: 1, entries: 0 })
    await cache.get('k16', () => 16, { tags: ['t16'] })
    expect(cache.getSync('k16')).toBe(16)
    await cache.invalidateTag('t16')
    expect(cache.getSync('k16')).toBeUndefined()
  })
})

describe('stale values', () => {
  it('are served immediately while the key is reloaded', async () => {
    const cache = cacheOf({ ttlMs: 100, staleMs: 50, earlyRefresh: 0 })
    await cache.get('a', () => 'old')
    clock += 149
    const { load, begun, end, calls } = gate<string>()
    expect(await Promise.all([cache.get('a', load), cache.get('a', load)])).toEqual(['old', 'old'])
    await begun()
    end('new')
    await expect.poll(() => cache.getSync('a')).toBe('new')
    expect(calls()).toBe(1)
    clock += 150
    expect(await cache.get('a', () => 'newest')).toBe('newest')
  })

  it('are served only after the soft timeout, if `softTimeoutMs` is set', async () => {
    const cache = cacheOf({ ttlMs: 100, staleMs: 50, softTimeoutMs: 20, earlyRefresh: 0 })
    await cache.get('a', () => 'old')
    clock += 110
    expect(await cache.get('a', () => 'quick')).toBe('quick')
    clock += 110
    const { load, begun, end } = gate<string>()
    expect(await cache.get('a', load)).toBe('quick')
    await begun()
    end('late')
    await expect.poll(() => cache.getSync('a')).toBe('late')
  })

  it('are served if the load fails, and the load is not retried for `errorPauseMs`', async () => {
    const cache = cacheOf({ ttlMs: 100, staleIfErrorMs: 5_000, errorPauseMs: 1_000, earlyRefresh: 0 })
    await cache.get('a', () => 'old')
    clock += 200
    const broken = vi.fn(() => Promise.reject(new Error('down')))
    expect(await cache.get('a', broken)).toBe('old')
    clock += 999
    expect(await cache.get('a', broken)).toBe('old')
    expect(broken).toHaveBeenCalledTimes(1)
    clock += 1
    expect(await cache.get('a', broken)).toBe('old')
    expect(broken).toHaveBeenCalledTimes(2)
    clock += 5_000
    await expect(cache.get('a', broken)).rejects.toThrow('down')
  })

  it('are not served to a caller that arrives after the invalidation of a tag that their load had set', async () => {
    const cache = cacheOf({ ttlMs: 100, staleMs: 5_000, softTimeoutMs: 5, hardTimeoutMs: 50, earlyRefresh: 0 })
    const { load, begun, end } = gate<ReturnType<typeof cached<string>>>()
    const first = cache.get('a', load)
    await begun()
    end(cached('old', { tags: ['red'] }))
    await first
    clock += 200
    const before = cache.get('a', load)
    await begun(2)
    await cache.invalidateTag('red')
    const after = cache.get('a', load)
    await before
    clock += 1
    await expect(after).rejects.toMatchObject({ code: 'cache-load-timeout' })
  })

  it('are served if the load exceeds the hard timeout', async () => {
    const cache = cacheOf({ ttlMs: 100, staleIfErrorMs: 5_000, hardTimeoutMs: 20, earlyRefresh: 0 })
    await cache.get('a', () => 'old')
    clock += 200
    const { load, end, begun } = gate<string>()
    expect(await cache.get('a', load)).toBe('old')
    await begun()
    end('late')
    await expect.poll(() => cache.getSync('a')).toBe('late')
  })
})

describe('a `get` that waits behind two in-flight loads of its key', () => {
  /** Starts two loads of the key with different `minVersion` values, so that later callers in these tests cannot join either load. */
  async function twoLoads(cache: Cache, key: string) {
    const slow = gate<string>()
    for (const minVersion of [1, 2]) cache.get(key, slow.load, { minVersion }).catch(() => {})
    await slow.begun(2)
    return slow
  }

  it.each([undefined, 1])(
    'does not pass its stale value to a caller that arrives after an invalidation with version %s',
    async (version) => {
      const cache = cacheOf({ ttlMs: 100, staleMs: 10_000 })
      await cache.get('k', () => 'old')
      clock += 200
      const slow = await twoLoads(cache, 'k')
      const third = cache.get('k', () => 'new', { minVersion: 3 })
      await cache.invalidate('k', version)
      const after = cache.get('k', () => 'new')
      slow.end('first', 1)
      expect([await after, await third]).toEqual(['new', 'new'])
    },
  )

  it('does not delay the other keys of the same `getMany` call', async () => {
    const cache = cacheOf()
    const slow = await twoLoads(cache, 'a')
    await cache.invalidate('a')
    const many = cache.getMany(['a', 'b'], (keys) => new Map(keys.map((key) => [key, key])))
    await new Promise(setImmediate)
    expect(cache.getSync('b')).toBe('b')
    slow.end('first', 1)
    expect((await many).size).toBe(2)
  })
})

it('keeps a fresh loaded value if `set` is called with a lower version', async () => {
  const cache = cacheOf()
  await cache.get('a', () => cached('seven', { version: 7 }))
  await cache.set('a', 'five', { version: 5 })
  expect(cache.getSync('a')).toBe('seven')
  await cache.set('a', 'any')
  expect(cache.getSync('a')).toBe('any')
})

describe('timeouts', () => {
  it("limit a caller's wait to the hard timeout, while the load continues and fills the cache", async () => {
    const cache = cacheOf({ hardTimeoutMs: 20 })
    const { load, end } = gate<string>()
    await expect(cache.get('a', load)).rejects.toMatchObject({ code: 'cache-load-timeout', retryable: true })
    end('late')
    await expect.poll(() => cache.getSync('a')).toBe('late')
  })

  it('abort a load that never returns, and allow a new load of its key', async () => {
    const cache = cacheOf({ now: () => performance.now(), loadTimeoutMs: 20 })
    const seen = Promise.withResolvers<unknown>()
    const never = cache.get('a', ({ signal }) => {
      signal.addEventListener('abort', () => seen.resolve(signal.reason))
      return new Promise<string>(() => {})
    })
    await expect(never).rejects.toMatchObject({ code: 'cache-load-timeout' })
    expect(await seen.promise).toMatchObject({ code: 'cache-load-timeout' })
    expect(cache.stats()).toMatchObject({ loading: 0, waiting: 0 })
    expect(await cache.get('a', () => 'again')).toBe('again')
  })

  it('reject a caller whose signal is aborted, while the other callers still receive the value', async () => {
    const cache = cacheOf()
    const { load, end, begun } = gate<string>()
    const controller = new AbortController()
    const gone = cache.get('a', load, { signal: controller.signal })
    const stays = cache.get('a', load)
    await begun()
    controller.abort()
    await expect(gone).rejects.toMatchObject({ code: 'wait-aborted' })
    end('value')
    expect(await stays).toBe('value')
  })
})

describe('limits', () => {
  it('immediately refuse a load beyond `loadsMax` and a waiter beyond `waitersMax`', async () => {
    const cache = cacheOf({ loadsMax: 2, waitersMax: 3 })
    const { load, end, begun } = gate<string>()
    const taken = [cache.get('a', load), cache.get('b', load)]
    await expect(cache.get('c', load)).rejects.toMatchObject({
      code: 'cache-busy',
      message: expect.stringContaining('loadsMax'),
      retryAfterMs: 1_000,
    })
    taken.push(cache.get('b', load))
    await expect(cache.get('a', load)).rejects.toMatchObject({ code: 'cache-busy', message: expect.stringContaining('waitersMax') })
    await begun(2)
    end('a', 1)
    end('b', 2)
    expect(await Promise.all(taken)).toEqual(['a', 'b', 'b'])
    expect(await cache.get('c', () => 'c')).toBe('c')
  })

  it('keep the estimated size of L1 within `bytesMax`', async () => {
    const bytesMax = 512 * 1024
    const cache = cacheOf({ bytesMax })
    for (let i = 0; i < 2_000; i++) await cache.get(`key-${i}`, () => ({ text: 'x'.repeat(1_000), i }))
    const { bytes, entries, evictions } = cache.stats()
    expect(bytes).toBeLessThanOrEqual(bytesMax)
    expect(entries).toBeGreaterThan(300)
    expect(evictions).toBe(2_000 - entries)
  })

  it('return a value that is too large for L1 without caching it', async () => {
    const cache = cacheOf({ bytesMax: 64 * 1024 })
    expect(await cache.get('a', () => 'x'.repeat(20_000))).toHaveLength(20_000)
    expect(cache.getSync('a')).toBeUndefined()
    expect(cache.stats()).toMatchObject({ tooLarge: 1, entries: 0, bytes: 0 })
  })

  it('close the cache immediately, and reject all waiting callers', async () => {
    const cache = cacheOf()
    const { load, begun } = gate<string>()
    const waiting = cache.get('a', load)
    await begun()
    await cache.close()
    await expect(waiting).rejects.toMatchObject({ code: 'cache-closed' })
    await expect(cache.get('b', load)).rejects.toMatchObject({ code: 'cache-closed' })
    await expect(cache.invalidate('b')).rejects.toMatchObject({ code: 'cache-closed' })
  })
})

describe('a null or undefined result', () => {
  it('is cached for a shorter time, and is invalidated like any other value', async () => {
    const cache = cacheOf({ ttlMs: 10_000, negativeTtlMs: 100, earlyRefresh: 0 })
    const load = vi.fn(() => null)
    expect(await cache.get('a', load)).toBeNull()
    clock += 99
    expect(await cache.get('a', load)).toBeNull()
    expect(load).toHaveBeenCalledTimes(1)
    await cache.invalidate('a', 1)
    expect(await cache.get('a', load)).toBeNull()
    clock += 100
    expect(await cache.get('a', load)).toBeNull()
    expect(load).toHaveBeenCalledTimes(3)
  })

  it('is not cached if `negativeTtlMs` is 0, but still removes the old value', async () => {
    const cache = cacheOf({ ttlMs: 100, negativeTtlMs: 0, staleIfErrorMs: 10_000, earlyRefresh: 0 })
    await cache.get('a', () => 'was there')
    clock += 100
    expect(await cache.get('a', () => undefined)).toBeUndefined()
    await expect(cache.get('a', () => Promise.reject(new Error('down')))).rejects.toThrow('down')
  })
})

describe('early refresh', () => {
  it('reloads a key in the background before it expires, with a probability that grows towards the expiry', async () => {
    let dice = 0
    const cache = cacheOf({ ttlMs: 1_000, random: () => dice })
    // Creates a load function that takes 10 ms on the fake clock.
    const slow = (value: string) => (): string => {
      clock += 10
      return value
    }
    await cache.get('a', slow('old'))
    clock += 995
    dice = 0.2
    expect(await cache.get('a', slow('early'))).toBe('old')
    expect(cache.stats().early).toBe(0)
    dice = 0.9
    expect(await cache.get('a', slow('early'))).toBe('old')
    expect(cache.stats().early).toBe(1)
    await expect.poll(() => cache.getSync('a')).toBe('early')
    expect(cache.stats().misses).toBe(1)
  })

  it('does not displace a `get` that waits behind two in-flight loads of its key', async () => {
    const cache = cacheOf({ ttlMs: 1_000, random: () => 0.9 })
    await cache.get('a', () => {
      clock += 10
      return cached('old', { version: 9 })
    })
    const { load, begun, end } = gate<ReturnType<typeof cached<string>>>()
    const gets = [10, 11, 12].map((minVersion) => cache.get('a', load, { minVersion }))
    await begun(2)
    await cache.invalidate('a', 9)
    clock += 995
    expect(await cache.get('a', () => 'early')).toBe('old')
    for (const n of [1, 2, 3]) {
      await begun(n)
      end(cached('new', { version: 12 }), n)
    }
    expect(await Promise.all(gets)).toEqual(['new', 'new', 'new'])
  })
})

describe('getMany', () => {
  it('loads the missing keys in one call, and joins loads that are in flight', async () => {
    const cache = cacheOf()
    await cache.get('a', () => 'A')
    const { load, begun, end } = gate<string>()
    const inFlight = cache.get('b', load)
    await begun()
    const loadMany = vi.fn(
      (keys: readonly string[]) => new Map(keys.filter((key) => key !== 'none').map((key) => [key, key.toUpperCase()])),
    )
    const getting = cache.getMany(['a', 'b', 'c', 'd', 'c', 'none'], loadMany)
    await expect.poll(() => loadMany).toHaveBeenCalled()
    end('B')
    expect(await getting).toEqual(
      new Map([
        ['a', 'A'],
        ['b', 'B'],
        ['c', 'C'],
        ['d', 'D'],
      ]),
    )
    expect(await inFlight).toBe('B')
    expect(loadMany).toHaveBeenCalledTimes(1)
    expect(loadMany.mock.calls[0]?.[0]).toEqual(['c', 'd', 'none'])
    expect(cache.getSync('d')).toBe('D')
  })

  it('reloads in one call the keys whose in-flight loads were invalidated by a tag', async () => {
    const cache = cacheOf()
    const { load, begun, end } = gate<ReturnType<typeof cached<string>>>()
    const keys = ['a', 'b', 'c']
    const before = keys.map((key) => cache.get(key, load))
    await begun(3)
    await cache.invalidateTag('red')
    clock += 1
    const loadMany = vi.fn((keys: readonly string[]) => new Map(keys.map((key) => [key, cached('new', { tags: ['red'] })])))
    const after = cache.getMany(keys, loadMany)
    for (const call of [1, 2, 3]) end(cached('old', { tags: ['red'] }), call)
    expect(await Promise.all(before)).toEqual(['old', 'old', 'old'])
    expect([...(await after).values()]).toEqual(['new', 'new', 'new'])
    expect(loadMany.mock.calls).toEqual([[keys, expect.anything()]])
  })

  it('passes the version floors to the load, and does not cache a value below its floor', async () => {
    const cache = cacheOf()
    await cache.invalidate('a', 4)
    const begun = Promise.withResolvers<ReadonlyMap<string, number>>()
    const go = Promise.withResolvers<void>()
    const getting = cache.getMany(['a', 'b'], async (keys, { floors }) => {
      begun.resolve(floors)
      await go.promise
      return new Map(keys.map((key) => [key, 'old']))
    })
    expect(await begun.promise).toEqual(
      new Map([
        ['a', 4],
        ['b', 0],
      ]),
    )
    await cache.invalidate('b', 9)
    go.resolve()
    expect(await getting).toEqual(
      new Map([
        ['a', 'old'],
        ['b', 'old'],
      ]),
    )
    expect(cache.getSync('a')).toBe('old')
    expect(cache.getSync('b')).toBeUndefined()
  })

  it('counts as one load towards `loadsMax` until its load times out', async () => {
    const cache = cacheOf({ loadsMax: 1 })
    const hung = cache.getMany(['a', 'b'], () => new Promise<never>(() => {}), { loadTimeoutMs: 20 }).catch((error) => error.code)
    const load = () => new Map([['c', 1]])
    await expect(cache.getMany(['c'], load)).rejects.toMatchObject({ code: 'cache-busy' })
    expect(await hung).toBe('cache-load-timeout')
    expect(await cache.getMany(['c'], load)).toEqual(load())
  })

  it('loads more keys than `loadsMax` as a single load', async () => {
    const cache = cacheOf({ loadsMax: 1 })
    const keys = Array.from({ length: 500 }, (_, i) => `key-${i}`)
    expect((await cache.getMany(keys, (missing) => new Map(missing.map((key) => [key, 1])))).size).toBe(500)
  })
})

describe('warm', () => {
  function* counting(ended: () => void = () => {}) {
    try {
      for (let key = 0; key < 1_000; key++) yield String(key)
    } finally {
      ended()
    }
  }

  it('has stopped all its loads and closed its key source by the time it rejects', async () => {
    const [load, ended] = [vi.fn(() => 1), vi.fn()]
    const onProgress = vi.fn().mockImplementationOnce(() => {
      throw new Error('no terminal')
    })
    await expect(cacheOf().warm(counting(ended), load, { onProgress })).rejects.toThrow('no terminal')
    await new Promise(setImmediate)
    expect(load.mock.calls.length).toBeLessThan(20)
    expect(ended).toHaveBeenCalledOnce()
  })

  it('stops when the cache is closed', async () => {
    const cache = cacheOf()
    const warming = cache.warm(counting(), () => 1)
    await cache.close()
    const { done, failed } = await warming
    expect(done + failed).toBeLessThan(20)
  })

  it('stops when its signal is aborted, even if the key source hangs', async () => {
    const stop = new AbortController()
    async function* hanging() {
      yield await new Promise<string>(() => {})
    }
    const over = vi.fn()
    const warming = cacheOf()
      .warm(hanging(), () => 1, { signal: stop.signal })
      .then(over)
    stop.abort()
    await new Promise(setImmediate)
    expect(over).toHaveBeenCalledOnce()
    await warming
  })

  it('preloads a list of keys with limited concurrency, and reports its progress', async () => {
    const cache = cacheOf({ now: () => performance.now() })
    let atOnce = 0
    let most = 0
    const seen: number[] = []
    const report = await cache.warm(
      Array.from({ length: 50 }, (_, i) => `key-${i}`),
      async ({ key }) => {
        most = Math.max(most, ++atOnce)
        await new Promise(setImmediate)
        atOnce--
        if (key === 'key-7') throw new Error('no seven')
        return key
      },
      { concurrency: 4, onProgress: ({ done, failed, total }) => seen.push(done + failed, total ?? -1) },
    )
    expect(report).toMatchObject({ done: 49, failed: 1, total: 50, errors: [{ key: 'key-7' }] })
    expect(most).toBe(4)
    expect(seen.slice(-2)).toEqual([50, 50])
    expect(cache.getSync('key-49')).toBe('key-49')
  })

  it('reads keys from an async iterator on demand, and stops when its signal is aborted', async () => {
    const cache = cacheOf({ now: () => performance.now() })
    const controller = new AbortController()
    let drawn = 0
    async function* rows(): AsyncGenerator<string> {
      for (;;) yield `row-${++drawn}`
    }
    const report = await cache.warm(rows(), ({ key }) => key, {
      concurrency: 2,
      signal: controller.signal,
      onProgress: ({ done }) => done === 10 && controller.abort(),
    })
    expect(report.done).toBeGreaterThanOrEqual(10)
    expect(drawn).toBeLessThan(20)
  })
})

describe('hot keys', () => {
  it('are detected among many keys, and reported with their share of all reads', async () => {
    const cache = cacheOf({ hotKeysMax: 16, random: createRandom(testSeed).next })
    for (let i = 0; i < 1_000; i++) await cache.get(`cold-${i}`, () => 1)
    for (let i = 0; i < 20_000; i++) await cache.get(i % 4 === 0 ? 'hot' : `cold-${i % 1_000}`, () => 1)
    const [first] = cache.hotKeys()
    expect(first).toMatchObject({ namespace: 'main', key: 'hot' })
    expect(first?.share).toBeGreaterThan(0.15)
    expect(first?.share).toBeLessThan(0.4)
  })
})

describe('bad input', () => {
  const load = (): number => 1
  it.each([
    ['empty', ''],
    ['too long', 'x'.repeat(513)],
    ['too long in UTF-8', 'ü'.repeat(257)],
    ['half a surrogate pair', 'a\ud800b'],
    ['half a surrogate pair at the end', 'a\udc00'],
    ['a number', 7 as unknown as string],
    ['null', null as unknown as string],
  ])('refuses a key that is %s', async (_, key) => {
    const cache = cacheOf()
    await expect(cache.get(key, load)).rejects.toMatchObject({ code: 'cache-key-invalid' })
    await expect(cache.invalidate(key)).rejects.toMatchObject({ code: 'cache-key-invalid' })
    await expect(cache.set(key, 1)).rejects.toMatchObject({ code: 'cache-key-invalid' })
    await expect(cache.get('a', load, { tags: [key] })).rejects.toMatchObject({ code: 'cache-key-invalid' })
    expect(cache.stats().loads).toBe(0)
  })

  it.each(['with space', 'line\nbreak', 'nul\0', '日本語', '😀', '__proto__', '{braces}'])('accepts the key %j', async (key) => {
    const cache = cacheOf()
    expect(await cache.get(key, () => key)).toBe(key)
    expect(cache.getSync(key)).toBe(key)
  })

  it.each([0, -1, 0.5, Number.NaN, Number.POSITIVE_INFINITY, 400 * 24 * 3_600_000, '60' as unknown as number])(
    'refuses a time to live of %j',
    async (ttlMs) => {
      expect(() => createCache({ ttlMs })).toThrow(expect.objectContaining({ code: 'option-invalid' }))
      await expect(cacheOf().get('a', load, { ttlMs })).rejects.toMatchObject({ code: 'option-invalid' })
    },
  )

  it('refuses an unknown option, and suggests the closest valid name', async () => {
    expect(() => createCache({ ttl: 1 } as object)).toThrow(/did you mean 'ttlMs'/)
    await expect(cacheOf().get('a', load, { staleMS: 1 } as object)).rejects.toThrow(/did you mean 'staleMs'/)
    expect(() => cacheOf().namespace('n', { tag: [] } as object)).toThrow(/did you mean 'tags'/)
    expect(() => cacheOf().namespace('no spaces')).toThrow(expect.objectContaining({ code: 'option-invalid' }))
  })

  it('refuses a version that is not a non-negative safe integer', async () => {
    const cache = cacheOf()
    for (const version of [-1, 0.5, Number.NaN, 2 ** 53]) {
      await expect(cache.invalidate('a', version)).rejects.toMatchObject({ code: 'option-invalid' })
      await expect(cache.set('a', 1, { version })).rejects.toMatchObject({ code: 'option-invalid' })
      await expect(cache.get('a', () => cached(1, { version: version }))).rejects.toMatchObject({ code: 'option-invalid' })
    }
  })

  it('refuses a value that contains a function or a symbol, but accepts a circular value', async () => {
    const cache = cacheOf()
    await expect(cache.get('a', () => () => 1)).rejects.toMatchObject({ code: 'cache-value-invalid' })
    await expect(cache.get('a', () => ({ deep: [Symbol('s')] }))).rejects.toMatchObject({ code: 'cache-value-invalid' })
    const circle: { self?: unknown } = {}
    circle.self = circle
    expect(await cache.get('a', () => circle)).toBe(circle)
  })
})
