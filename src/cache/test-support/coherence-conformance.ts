/** What keeps old values out of every shared store of the cache, tags and all at once: see `conformance.ts`. */
import assert from 'node:assert/strict'
import { setTimeout as wait } from 'node:timers/promises'
import { createRandom } from '../../std/random.ts'
import { testSeed } from '../../testing/seed.ts'
import { createCache } from '../cache.ts'
import { keepsNothingOld } from './coherence-harness.ts'
import { type CacheHarness, floorKeepMs, longMs, newKey, pairOf, type StoreClient, type TestRunner, textOf } from './conformance-client.ts'

export function coherenceConformance({ describe, it }: TestRunner, engine: string, harness: CacheHarness): void {
  const withTwo = pairOf(harness)

  describe(`the cache store ${engine}: tags and names`, () => {
    it(
      'gives all the same mark of a tag, a new stamp after a cut, and a higher floor after a raise',
      withTwo(async (one, other) => {
        const tag = newKey()
        const look = async ({ store }: StoreClient): Promise<readonly [string, number]> => {
          const { stamp, floor } = await store.mark(tag, newKey())
          return [stamp, floor]
        }
        const [stamp] = await look(one)
        assert.deepEqual(await look(other), [stamp, 0])
        await other.store.change([{ kind: 'tag', name: tag, version: 5 }], floorKeepMs)
        await other.store.change([{ kind: 'tag', name: tag, version: 4 }], floorKeepMs)
        assert.deepEqual(await look(one), [stamp, 5])
        await one.store.change([{ kind: 'tag', name: tag, version: null }], floorKeepMs)
        const [cut, floor] = await look(other)
        assert.notEqual(cut, stamp)
        assert.equal(floor, 5)
      }),
    )

    it(
      'tells how long ago a tag was changed, and gives a new one the stamp that is proposed',
      withTwo(async (one, other) => {
        const tag = newKey()
        const made = await one.store.mark(tag, 'proposed')
        assert.equal(made.stamp, 'proposed')
        assert.ok(made.changedMs > longMs)
        const began = performance.now()
        await other.store.change([{ kind: 'tag', name: tag, version: 1 }], floorKeepMs)
        const { changedMs } = await one.store.mark(tag, 'other')
        assert.ok(changedMs >= 0 && changedMs <= performance.now() - began + 1, String(changedMs))
      }),
    )

    it(
      'loses no change of a tag, however many look at it and change it at once',
      withTwo(async (one, other) => {
        const tag = newKey()
        const marks = await Promise.all([one, other, one, other].map(({ store }, place) => store.mark(tag, `stamp${place}`)))
        assert.equal(new Set(marks.map(({ stamp }) => stamp)).size, 1)
        const versions = [3, 8, 1, 6, 2, 7, 5, 4]
        const change = (version: number, place: number): Promise<void> =>
          (place % 2 === 0 ? one : other).store.change([{ kind: 'tag', name: tag, version }], floorKeepMs)
        await Promise.all(versions.map(change))
        assert.equal((await one.store.mark(tag, 'late')).floor, 8)
      }),
    )

    it(
      'keeps keys, tags and names apart',
      withTwo(async (one, other) => {
        const name = newKey()
        await one.fill(name, null, 1, 'value')
        await one.store.mark(name, 'stamp')
        assert.equal(await one.store.claim(name, 'json'), 'json')
        assert.equal(textOf(await other.store.read(name)), 'value')
        assert.equal(await other.store.claim(name, 'msgpack'), 'json')
      }),
    )

    it(
      'gives a name to one of all who claim it at once, and tells the others',
      withTwo(async (one, other) => {
        const name = newKey()
        const claimed = await Promise.all([one, other, one, other].map(({ store }, place) => store.claim(name, `text ${place}`)))
        assert.deepEqual([...new Set(claimed)], [await one.store.claim(name, 'late')])
      }),
    )
  })

  describe(`the cache store ${engine}: under way at once`, () => {
    it('lets no value from before a write outlive its acknowledgement', async () => {
      const stores = [await harness.open(), await harness.open()]
      await keepsNothingOld(
        stores.map((store) => createCache({ l1: false, store, storeTimeoutMs: 20_000 })),
        false,
      )
    })

    it(
      'never holds a value below its floor, whoever loads, raises and cuts at the same time',
      withTwo(async (one, other) => {
        const random = createRandom(testSeed)
        const key = newKey()
        const context = `seed ${random.seed}`
        let truth = 0
        const reader = async (client: StoreClient): Promise<void> => {
          for (let round = 0; round < 60; round++) {
            const answer = await client.ask(key, { leaseMs: 200 })
            if (answer.state === 'hit') assert.ok(Number(textOf(answer.read)) >= answer.read.floor, context)
            if (answer.state === 'wait') await answer.filled(50)
            if (answer.state !== 'leased') continue
            const read = truth
            if (random.chance(0.5)) await wait(random.int(3))
            await client.fill(key, answer.token, read, String(read))
          }
        }
        const writer = async (client: StoreClient): Promise<void> => {
          for (let round = 0; round < 60; round++) {
            const version = ++truth
            await (random.chance(0.9) ? client.raise(key, version) : client.cut(key).then(() => client.raise(key, version)))
            const read = await client.store.read(key)
            // What the writer reads after its own raise is at least as new, or is said to be below.
            if (read.entry !== null && read.entry.version >= read.floor)
              assert.ok(read.entry.version >= version, `${context}: read ${read.entry.version} after raising to ${version}`)
          }
        }
        await Promise.all([reader(one), reader(other), reader(one), reader(other), writer(one), writer(other)])
      }),
    )
  })
}
