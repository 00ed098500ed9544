import { runInNewContext } from 'node:vm'
import * as fc from 'fast-check'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { type Server, serverMissing, startMemcached, startRedis } from '../../../test/support/dev-servers/servers.ts'
import { type Cache, type CacheOptions, createCache, json } from './index.ts'
import { memcachedCache } from './memcached/store.ts'
import { redisCache } from './redis/store.ts'

const samples = (): unknown[] => [
  new Date(5),
  new Date(Number.NaN),
  new Map<unknown, unknown>([[{ a: 1n }, new Set([new Date(0)])]]),
  Buffer.from('hi'),
  Buffer.alloc(500),
  Uint8Array.of(1, 2, 3).subarray(1),
  Float64Array.of(1.5, 2).subarray(1),
  Uint8Array.of(7).buffer,
  new DataView(Uint8Array.of(7, 8).buffer),
  -(2n ** 70n),
  undefined,
  Number.NaN,
  Number.NEGATIVE_INFINITY,
  -0,
  ['Date', 5],
  JSON.parse('{"__proto__":["Set"]}'),
]
const mustNotLoad = (): never => expect.unreachable('it was loaded again')

for (const [kind, start, storeOn] of [
  ['redis', startRedis, redisCache],
  ['memcached', startMemcached, memcachedCache],
] as const) {
  const missing = serverMissing(kind)
  describe.skipIf(missing !== null)(`values in ${kind}${missing === null ? '' : ` (${missing})`}`, () => {
    let server: Server
    beforeAll(async () => {
      server = await start()
    })
    afterAll(() => server.stop())

    function node(options: CacheOptions = {}): Cache {
      const longTimeouts = { storeTimeoutMs: 20_000, hardTimeoutMs: 20_000, negativeTtlMs: 60_000, earlyRefresh: 0 }
      const cache = createCache({ store: storeOn({ url: server.url, timeoutMs: 20_000 }), l1: false, ...longTimeouts, ...options })
      onTestFinished(() => cache.close())
      return cache
    }

    it('keep their types, alone and nested, on the node that loads them and on other nodes', async () => {
      const [one, other] = [node({ l1: true, compressOverBytes: 400 }), node()]
      for (const [index, value] of [...samples(), samples(), { ...samples() }].entries()) {
        expect(await one.get(`k${index}`, () => value)).toStrictEqual(value)
        expect(await other.get(`k${index}`, mustNotLoad)).toStrictEqual(value)
      }
    })

    it('are read back unchanged, for arbitrary generated values', async () => {
      const cache = node()
      const values = fc.anything({ withBigInt: true, withDate: true, withMap: true, withSet: true, withTypedArray: true })
      await fc.assert(
        fc.asyncProperty(values, async (value) => {
          await cache.set('any', value)
          expect(await cache.get('any', mustNotLoad)).toEqual(value)
        }),
      )
    })

    it('can come from another JavaScript realm', async () => {
      const loaded = await node().get('realm', () => runInNewContext('new Map([[new Date(1), Int8Array.of(1)]])'))
      expect(loaded).toStrictEqual(new Map([[new Date(1), Int8Array.of(1)]]))
    })

    it('of other classes are serialized as JSON would serialize them, and circular values are refused', async () => {
      const row = { toJSON: () => ({ at: new Date(0), url: new URL('http://a/'), save() {}, count: Object(1) }) }
      expect(await node().get('row', () => row)).toStrictEqual({ at: new Date(0), url: 'http://a/', count: 1 })
      const loop = new Set<unknown>()
      for (const value of [loop.add(loop), () => {}])
        await expect(node().set('bad', value)).rejects.toMatchObject({ code: 'cache-value-invalid' })
    })

    it.each([true, false])('are not affected by changes that another reader makes (l1: %s)', async (l1) => {
      const make = () => ({ roles: new Map([['admin', false]]), at: new Date(0), bytes: Buffer.from('hi') })
      const read = async (cache: Cache): Promise<void> => {
        const value = await cache.get(`changed ${l1}`, make)
        expect(value).toStrictEqual(make())
        value.roles.set('admin', true)
        value.at.setTime(1)
        value.bytes.fill(0)
      }
      for (const cache of [node({ l1 }), node({ l1 })]) for (const _ of [1, 2]) await Promise.all([read(cache), read(cache)])
    })

    it('are shared with a node that supports only JSON, which treats a value with other types as a miss', async () => {
      const [newer, older] = [node(), node({ serializer: json })]
      await newer.set('plain', { list: ['Date', 5] })
      expect(await older.get('plain', mustNotLoad)).toEqual({ list: ['Date', 5] })
      await newer.set('typed', new Set([1]))
      expect(await older.get('typed', () => ['Set', 2])).toEqual(['Set', 2])
      expect(await newer.get('typed', mustNotLoad)).toEqual(['Set', 2])
    })
  })
}
