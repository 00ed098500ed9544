/**
 * Injects a fault at every step of a cache call, on every store. The faults are `close()`, an aborted signal, a dropped
 * connection and an unresponsive connection.
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { injectAtEveryStep, type Scenario, type Fault } from '../../../test/support/every-step.ts'
import { everyPair } from '../../../test/support/every-pair.ts'
import { type Server, serverMissing, startMemcached, startRedis } from '../../../test/support/dev-servers/servers.ts'
import { type Cache, type CacheOptions, createCache } from './index.ts'
import { memcachedCache } from './memcached/store.ts'
import { redisCacheBus } from './redis/bus.ts'
import { redisCache } from './redis/store.ts'

interface Engine {
  readonly server?: 'redis' | 'memcached'
  tiers(port: number, options: { readonly prefix: string; readonly timeoutMs: number }): CacheOptions
}

const engines: Record<string, Engine> = {
  'its own memory': { tiers: () => ({}) },
  'Redis, with a bus': {
    server: 'redis',
    tiers(port, options) {
      const url = `redis://127.0.0.1:${port}`
      return { store: redisCache({ url, ...options }), bus: redisCacheBus({ url, ...options, trustMs: 1_000 }) }
    },
  },
  'Memcached': {
    server: 'memcached',
    tiers: (port, options) => ({ store: memcachedCache({ url: `memcached://127.0.0.1:${port}`, ...options }) }),
  },
}
const servers = { redis: startRedis, memcached: startMemcached }

interface Call {
  run(cache: Cache, signal: AbortSignal): Promise<unknown>
  /** True if the call invalidates the previous value. When such a call resolves, no cache may return that value any more. */
  readonly drops?: true
}

/**
 * The calls under test. Each one is the first call on its cache, so it also opens the connection. Before the call, the
 * store contains the key `old` with the tag `t`.
 */
const calls: Record<string, Call> = {
  'loads a key': { run: (cache, signal) => cache.get('k', () => 1, { signal, tags: ['t'] }) },
  'loads many keys': { run: (cache, signal) => cache.getMany(['old', 'k'], (keys) => new Map(keys.map((key) => [key, 1])), { signal }) },
  'warms up': { run: (cache, signal) => cache.warm(['old', 'k'], () => 1, { signal, concurrency: 2 }) },
  'sets a key': { run: (cache) => cache.set('old', 'new'), drops: true },
  'invalidates a tag': { run: (cache) => cache.ready().then(() => cache.invalidateTag('t')), drops: true },
}

let prefixes = 0

function scene({ tiers }: Engine, server: Server | undefined, { run, drops }: Call, fault: Fault): Scenario {
  return {
    ...(server === undefined ? {} : { port: server.port }),
    async open(port) {
      const prefix = `step${prefixes++}:`
      const directly = async <T>(use: (cache: Cache) => Promise<T>): Promise<T> => {
        const { store } = tiers(server?.port ?? 0, { prefix, timeoutMs: 20_000 })
        const cache = createCache({ ...(store === undefined ? {} : { store }), storeTimeoutMs: 20_000 })
        try {
          return await use(cache)
        } finally {
          await cache.close()
        }
      }
      await directly((cache) => cache.set('old', 'old', { tags: ['t'] }))
      const timeoutMs = fault.startsWith('silence') ? 500 : 5_000
      const cache = createCache({ ...tiers(port, { prefix, timeoutMs }), storeTimeoutMs: timeoutMs, hardTimeoutMs: 20_000 })
      return {
        call: (signal) => run(cache, signal),
        again: () => cache.invalidate('again'),
        close: () => cache.close(),
        async check({ status }) {
          expect(cache.stats()).toMatchObject({ waiting: 0, entries: 0 })
          if (drops && status === 'fulfilled') expect(await directly((other) => other.get('old', () => 'new'))).toBe('new')
        },
      }
    },
  }
}

const faultsOf = ({ server }: Engine): Fault[] =>
  server === undefined ? ['close', 'abort'] : ['close', 'abort', 'cut', 'silence', 'silence-and-close']

const cases = everyPair(
  Object.entries(engines)
    .flatMap(([name, engine]) =>
      Object.entries(calls).flatMap(([what, call]) => faultsOf(engine).map((fault) => ({ name, what, call, fault }))),
    )
    // `set` and `invalidateTag` accept no abort signal, so the abort fault does not apply to them.
    .filter(({ call, fault }) => !(call.drops && fault === 'abort')),
  ({ name, what, fault }) => [name, what, fault],
)

for (const [name, engine] of Object.entries(engines)) {
  const missing = engine.server === undefined ? null : serverMissing(engine.server)

  describe.skipIf(missing !== null)(`a cache in ${name}${missing === null ? '' : ` (${missing})`}`, () => {
    let server: Server | undefined
    beforeAll(async () => {
      if (engine.server !== undefined) server = await servers[engine.server]()
    })
    afterAll(() => server?.stop())

    for (const { what, call, fault } of cases.filter((each) => each.name === name))
      it(`${what}, with the fault '${fault}' injected at every step`, { timeout: 900_000 }, async () => {
        await injectAtEveryStep(fault, scene(engine, server, call, fault))
      })
  })
}
