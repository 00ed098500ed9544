/**
 * Compares Headrace's cache with three cache libraries, and with the stores that they are built on (lru-cache and
 * Redis). Run with `npm run bench -- cache`.
 */
import type { ChildProcess } from 'node:child_process'
import { createCache } from 'headrace/cache'
import { redisCache, redisCacheBus } from 'headrace/redis'
import { type Server, startRedis } from '../test/support/dev-servers/servers.ts'
import { shifting, zipf, zipfWithScans } from '../src/deprecated/testing/synthetic-cache-workloads.ts'
import { Redis } from 'ioredis'
import { LRUCache } from 'lru-cache'
import { entriesMax, inProcess, type OnRedis, onRedis } from './cache/contenders.ts'
import { endChild, forkChild, nextMessage } from './embedded/child.ts'
import { bench, comparison, type Contender, type ContenderFactory, perSecond, recordLatencies, timedInLanes } from './harness.ts'

const ttlMs = 3_600_000
const hotKeys = 10_000
const seed = 20_251_101

/** Returns a sequence of cache keys with a Zipf distribution. The strings are built before the measurement starts. */
function hotStream(length: number): string[] {
  return Array.from(zipf(seed, hotKeys, 0.99, length), (key) => `product:${key}`)
}

const value = (key: string) => ({ key, name: 'a product', price: 1_299, tags: ['red', 'large'] })

/** Measures sequential cache hits through the asynchronous `get` API. */
function hits(open: () => ReturnType<(typeof inProcess)[keyof typeof inProcess]>): ContenderFactory {
  return async ({ quick }) => {
    const cache = open()
    const stream = hotStream(quick ? 20_000 : 300_000)
    for (let key = 0; key < hotKeys; key++) await cache.get(`product:${key}`, async () => value(`product:${key}`))
    const failOnLoad = (): Promise<never> => Promise.reject(new Error('a hit was a miss'))
    return {
      run: () =>
        perSecond(stream.length, async () => {
          for (const key of stream) await cache.get(key, failOnLoad)
        }),
      close: async () => {
        await cache.close()
      },
    }
  }
}

/** Measures synchronous cache hits, which create no promise. */
function syncHits(open: () => Promise<(key: string) => unknown>): ContenderFactory {
  return async ({ quick }) => {
    const get = await open()
    const stream = hotStream(quick ? 100_000 : 2_000_000)
    return {
      run: () =>
        perSecond(stream.length, async () => {
          let missed = 0
          for (const key of stream) if (get(key) === undefined) missed++
          if (missed > 0) throw new Error(`${missed} hits were misses`)
        }),
    }
  }
}

const traces = { 'Zipf 0.99': zipf, 'Zipf 0.99 with scans': zipfWithScans, 'a shifting set': shifting }
const hitGoals: Record<keyof typeof traces, number> = { 'Zipf 0.99': 4, 'Zipf 0.99 with scans': 5, 'a shifting set': -0.5 }

/**
 * Compares the hit rates of Headrace's cache and lru-cache on the same sequence of keys. Each cache can hold 10,000 of
 * the 100,000 keys.
 */
function hitRates(name: keyof typeof traces) {
  const keys = 100_000
  const capacity = 10_000
  return comparison({
    unit: '%',
    contenders: {
      headrace: ({ quick }) => ({
        run({ index }) {
          const trace = traces[name](seed + index, keys, 0.99, quick ? 100_000 : 1_000_000)
          const cache = createCache({ entriesMax: capacity, bytesMax: 2 ** 30, ttlMs, hotKeysMax: 0 })
          const lru = new LRUCache<string, number>({ max: capacity })
          let ours = 0
          let theirs = 0
          for (const number of trace) {
            const key = `k${number}`
            if (cache.getSync(key) !== undefined) ours++
            else void cache.set(key, number)
            if (lru.get(key) !== undefined) theirs++
            else lru.set(key, number)
          }
          const percent = (count: number): number => (100 * count) / trace.length
          return Promise.resolve({ value: percent(ours), lru: percent(theirs), points: percent(ours - theirs) })
        },
      }),
    },
    figures: [
      { name: `hit rate, ${name}`, of: 'headrace' },
      { name: `hit rate of lru-cache, ${name}`, of: 'headrace', take: 'lru' },
      {
        name: `hit rate minus that of lru-cache, ${name}, points`,
        of: 'headrace',
        take: 'points',
        unit: 'points',
        goal: { atLeast: hitGoals[name] },
      },
    ],
  })
}

/** Returns a Redis server that all contenders of a comparison share. */
function redis(): { enter(): Promise<Server>; leave(): Promise<void> } {
  let users = 0
  let running: Promise<Server> | null = null
  return {
    enter() {
      users++
      running ??= startRedis()
      return running
    },
    async leave() {
      if (--users > 0) return
      const server = await running
      running = null
      await server?.stop()
    },
  }
}

/** Measures cache hits in Redis with `lanes` concurrent readers. Each reader sends one request at a time. */
function sharedHits(lanes: number) {
  const server = redis()
  const reads = (quick: boolean): number => (quick ? 500 : 20_000)
  const measured = async (
    open: (url: string) => Promise<{ get(key: string): Promise<unknown>; close(): Promise<unknown> }>,
  ): Promise<Contender> => {
    const { url } = await server.enter()
    const cache = await open(url)
    return {
      async run({ quick }) {
        const measured = await timedInLanes(reads(quick), lanes, async (number) => {
          if ((await cache.get(`product:${number % 1_000}`)) === undefined) throw new Error('a hit was a miss')
        })
        return { ...measured, value: 1_000_000 / measured.value }
      },
      async close() {
        await cache.close()
        await server.leave()
      },
    }
  }
  return comparison({
    unit: 'µs per hit',
    contenders: {
      get: () =>
        measured(async (url) => {
          const client = new Redis(url)
          for (let key = 0; key < 1_000; key++) await client.set(`plain:product:${key}`, JSON.stringify(value(`product:${key}`)))
          return {
            get: async (key) => JSON.parse((await client.get(`plain:${key}`)) ?? 'null') as unknown,
            close: async () => client.disconnect(),
          }
        }),
      headrace: () =>
        measured(async (url) => {
          const cache = createCache({ store: redisCache({ url }), l1: false, ttlMs })
          for (let key = 0; key < 1_000; key++) await cache.get(`product:${key}`, () => value(`product:${key}`))
          return { get: (key) => cache.get(key, () => undefined), close: () => cache.close() }
        }),
    },
    figures: [
      { name: `hit in Redis, ${lanes} at once`, of: 'headrace' },
      { name: `hit in Redis relative to a plain GET, ${lanes} at once`, ratio: ['headrace', 'get'], goal: { atMost: 1.2 } },
    ],
  })
}

const nodes = 4
const getsPerNode = 250

/** Measures how often a value is loaded when four processes request the same uncached key at the same time. */
function stampede() {
  const server = redis()
  const open = (name: OnRedis): ContenderFactory => {
    return async () => {
      const { url } = await server.enter()
      const children: ChildProcess[] = []
      for (let node = 0; node < nodes; node++) children.push((await forkChild('../cache/node.ts', [name, url])).child)
      return {
        async run({ index }) {
          const replies = children.map((child) => nextMessage<{ loads: number; ms: number }>(child))
          for (const child of children) child.send({ key: `cold:${name}:${index}`, gets: getsPerNode })
          const reports = await Promise.all(replies)
          return { value: reports.reduce((sum, { loads }) => sum + loads, 0), ms: Math.max(...reports.map(({ ms }) => ms)) }
        },
        async close() {
          for (const child of children) await endChild(child)
          await server.leave()
        },
      }
    }
  }
  return comparison({
    unit: 'loads',
    contenders: { headrace: open('headrace'), bentocache: open('bentocache'), cacheable: open('cacheable') },
    figures: [
      { name: `stampede of ${nodes} processes, ${getsPerNode} gets each`, of: 'headrace', goal: { atMost: 1 } },
      { name: 'stampede, slowest get', of: 'headrace', take: 'ms', unit: 'ms' },
      { name: 'stampede with bentocache', of: 'bentocache' },
      { name: 'stampede with cacheable', of: 'cacheable' },
    ],
  })
}

const waitMsMax = 3_000

/**
 * Measures how long the first cache miss takes while Redis is paused with SIGSTOP. A miss that takes longer than
 * `waitMsMax` is counted as `waitMsMax`.
 */
function stopped() {
  const open = (name: OnRedis): ContenderFactory => {
    return async () => {
      const server = await startRedis()
      let cache = onRedis[name](server.url)
      return {
        async run({ index }) {
          await cache.get(`before:${index}`, async () => 1)
          server.pause()
          try {
            const began = performance.now()
            const load = cache.get(`during:${index}`, async () => 1).catch(() => null)
            await Promise.race([load, new Promise((resolve) => setTimeout(resolve, waitMsMax))])
            return performance.now() - began
          } finally {
            server.resume()
            await cache.close()
            cache = onRedis[name](server.url)
          }
        },
        async close() {
          await cache.close()
          await server.stop()
        },
      }
    }
  }
  return comparison({
    unit: 'ms',
    contenders: { headrace: open('headrace'), bentocache: open('bentocache'), cacheable: open('cacheable') },
    figures: [
      // The goal is `storeTimeoutMs` (250 ms) plus a margin for late timers.
      { name: 'first miss with Redis stopped', of: 'headrace', goal: { atMost: 300 } },
      { name: `first miss with Redis stopped, bentocache (${waitMsMax} means that the call timed out)`, of: 'bentocache' },
      { name: `first miss with Redis stopped, cacheable (${waitMsMax} means that the call timed out)`, of: 'cacheable' },
    ],
  })
}

/**
 * Measures the cache invalidation that a batch of commands waits for. The version floors (the lowest versions that
 * cached values may have) are raised in Redis, and all nodes apply the new floors.
 */
function raises(readers: number, keys: number) {
  const server = redis()
  const open: ContenderFactory = async () => {
    const { url } = await server.enter()
    const caches = Array.from({ length: readers + 1 }, () => createCache({ store: redisCache({ url }), bus: redisCacheBus({ url }) }))
    for (const cache of caches) await cache.ready()
    let version = 0
    return {
      async run({ quick }) {
        const latencies = recordLatencies()
        const total = quick ? 20 : 1_000
        const rate = await perSecond(total, async () => {
          for (let i = 0; i < total; i++) {
            version++
            const began = performance.now()
            await caches[0]?.change(Array.from({ length: keys }, (_, key) => ({ kind: 'key', name: `sku:${key}`, version })))
            latencies.record(performance.now() - began)
          }
        })
        return { value: rate, ...latencies.percentiles() }
      },
      async close() {
        for (const cache of caches) await cache.close()
        await server.leave()
      },
    }
  }
  return comparison({
    unit: 'batches/s',
    contenders: { headrace: open },
    figures: [{ name: `version floors of ${keys} keys raised on ${readers} other nodes, one batch after the other`, of: 'headrace' }],
  })
}

export default bench('cache', {
  libraries: ['bentocache', 'cacheable', 'cache-manager', 'lru-cache', 'ioredis'],
  comparisons: [
    comparison({
      unit: 'hits/s',
      contenders: {
        headrace: hits(inProcess.headrace),
        bentocache: hits(inProcess.bentocache),
        cacheable: hits(inProcess.cacheable),
        'cache-manager': hits(inProcess['cache-manager']),
      },
      figures: [
        { name: 'hit in process through get()', of: 'headrace' },
        { name: 'hit in process relative to bentocache', ratio: ['headrace', 'bentocache'], goal: { atLeast: 3 } },
        { name: 'hit in process relative to cacheable', ratio: ['headrace', 'cacheable'], goal: { atLeast: 3 } },
        { name: 'hit in process relative to cache-manager', ratio: ['headrace', 'cache-manager'] },
      ],
    }),
    comparison({
      unit: 'hits/s',
      contenders: {
        headrace: syncHits(async () => {
          const cache = createCache({ ttlMs, entriesMax })
          for (let key = 0; key < hotKeys; key++) await cache.set(`product:${key}`, value(`product:${key}`))
          return (key) => cache.getSync(key)
        }),
        'lru-cache': syncHits(async () => {
          const cache = new LRUCache<string, object>({ max: entriesMax })
          for (let key = 0; key < hotKeys; key++) cache.set(`product:${key}`, value(`product:${key}`))
          return (key) => cache.get(key)
        }),
      },
      figures: [
        { name: 'hit through getSync()', of: 'headrace' },
        { name: 'getSync() relative to bare lru-cache', ratio: ['headrace', 'lru-cache'], goal: { atLeast: 0.5 } },
      ],
    }),
    hitRates('Zipf 0.99'),
    hitRates('Zipf 0.99 with scans'),
    hitRates('a shifting set'),
    sharedHits(1),
    sharedHits(32),
    stampede(),
    stopped(),
    raises(3, 1),
    raises(3, 100),
  ],
})
