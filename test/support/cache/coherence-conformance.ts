/**
 * Tests that a shared cache store never serves stale values: tag invalidation, name claims and concurrent access. Part
 * of the suite in `conformance.ts`.
 */
import assert from 'node:assert/strict'
import { setTimeout as wait } from 'node:timers/promises'
import { createRandom } from '../../../src/std/random.ts'
import { testSeed } from '../random-seed.ts'
import { createCache } from '../../../src/components/cache/cache.ts'
import { assertNoStaleReads } from './coherence-harness.ts'
import {
  type CacheHarness,
  floorKeepMs,
  longMs,
  newKey,
  clientPairFixture,
  type StoreClient,
  type TestRunner,
  textOf,
} from './conformance-client.ts'

export function coherenceConformance({ describe, it }: TestRunner, engine: string, harness: CacheHarness): void {
  const withTwoClients = clientPairFixture(harness)

  describe(`the cache store ${engine}: tags and names`, () => {
    it(
      'shares a tag among clients: an invalidation raises its floor, or changes its stamp if it has no version',
      withTwoClients(async (one, other) => {
        const tag = newKey()
        const readMark = async ({ store }: StoreClient): Promise<readonly [string, number]> => {
          const { stamp, floor } = await store.mark(tag, newKey())
          return [stamp, floor]
        }
        const [stamp] = await readMark(one)
        assert.deepEqual(await readMark(other), [stamp, 0])
        await other.store.change([{ kind: 'tag', name: tag, version: 5 }], floorKeepMs)
        await other.store.change([{ kind: 'tag', name: tag, version: 4 }], floorKeepMs)
        assert.deepEqual(await readMark(one), [stamp, 5])
        await one.store.change([{ kind: 'tag', name: tag, version: null }], floorKeepMs)
        const [cut, floor] = await readMark(other)
        assert.notEqual(cut, stamp)
        assert.equal(floor, 5)
      }),
    )

    it(
      'assigns the proposed stamp to a new tag, and reports how long ago a tag was changed',
      withTwoClients(async (one, other) => {
        const tag = newKey()
        const created = await one.store.mark(tag, 'proposed')
        assert.equal(created.stamp, 'proposed')
        assert.ok(created.changedMs > longMs)
        const startedAt = performance.now()
        await other.store.change([{ kind: 'tag', name: tag, version: 1 }], floorKeepMs)
        const { changedMs } = await one.store.mark(tag, 'other')
        assert.ok(changedMs >= 0 && changedMs <= performance.now() - startedAt + 1, String(changedMs))
      }),
    )

    it(
      'loses no change to a tag when many clients read and change the tag concurrently',
      withTwoClients(async (one, other) => {
        const tag = newKey()
        const marks = await Promise.all([one, other, one, other].map(({ store }, index) => store.mark(tag, `stamp${index}`)))
        assert.equal(new Set(marks.map(({ stamp }) => stamp)).size, 1)
        const versions = [3, 8, 1, 6, 2, 7, 5, 4]
        const change = (version: number, index: number): Promise<void> =>
          (index % 2 === 0 ? one : other).store.change([{ kind: 'tag', name: tag, version }], floorKeepMs)
        await Promise.all(versions.map(change))
        assert.equal((await one.store.mark(tag, 'late')).floor, 8)
      }),
    )

    it(
      'stores a key, a tag and a claimed name separately, even if they are spelled the same',
      withTwoClients(async (one, other) => {
        const name = newKey()
        await one.fill(name, null, 1, 'value')
        await one.store.mark(name, 'stamp')
        assert.equal(await one.store.claim(name, 'json'), 'json')
        assert.equal(textOf(await other.store.read(name)), 'value')
        assert.equal(await other.store.claim(name, 'msgpack'), 'json')
      }),
    )

    it(
      'accepts one of several concurrent claims of a name, and returns its text to all callers',
      withTwoClients(async (one, other) => {
        const name = newKey()
        const claimed = await Promise.all([one, other, one, other].map(({ store }, index) => store.claim(name, `text ${index}`)))
        assert.deepEqual([...new Set(claimed)], [await one.store.claim(name, 'late')])
      }),
    )
  })

  describe(`the cache store ${engine}: concurrent access`, () => {
    it('never serves a value that is older than an acknowledged write', async () => {
      const stores = [await harness.open(), await harness.open()]
      await assertNoStaleReads(
        stores.map((store) => createCache({ l1: false, store, storeTimeoutMs: 20_000 })),
        false,
      )
    })

    it(
      'never returns a hit below the version floor during concurrent loads and invalidations',
      withTwoClients(async (one, other) => {
        const random = createRandom(testSeed)
        const key = newKey()
        const context = `seed ${random.seed}`
        let latestVersion = 0
        const reader = async (client: StoreClient): Promise<void> => {
          for (let round = 0; round < 60; round++) {
            const result = await client.requestLease(key, { leaseMs: 200 })
            if (result.state === 'hit') assert.ok(Number(textOf(result.read)) >= result.read.floor, context)
            if (result.state === 'wait') await result.filled(50)
            if (result.state !== 'leased') continue
            const read = latestVersion
            if (random.chance(0.5)) await wait(random.int(3))
            await client.fill(key, result.token, read, String(read))
          }
        }
        const writer = async (client: StoreClient): Promise<void> => {
          for (let round = 0; round < 60; round++) {
            const version = ++latestVersion
            await (random.chance(0.9) ? client.raise(key, version) : client.cut(key).then(() => client.raise(key, version)))
            const read = await client.store.read(key)
            // After the writer has raised the version floor, it must read either a value with at least that version, or a value
            // that is reported as below the floor.
            if (read.entry !== null && read.entry.version >= read.floor)
              assert.ok(read.entry.version >= version, `${context}: read ${read.entry.version} after raising to ${version}`)
          }
        }
        await Promise.all([reader(one), reader(other), reader(one), reader(other), writer(one), writer(other)])
      }),
    )
  })
}
