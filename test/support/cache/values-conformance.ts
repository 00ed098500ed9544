/**
 * Tests how a shared cache store handles values and their versions. The version floor of a key is the lowest version
 * that a cached value of the key may have. Part of the suite in `conformance.ts`.
 */
import assert from 'node:assert/strict'
import { setTimeout as wait } from 'node:timers/promises'
import { emptyRead } from '../../../src/components/cache/contract.ts'
import { createRandom } from '../../../src/std/random.ts'
import { TcpProxy } from '../tcp-proxy.ts'
import {
  type CacheHarness,
  floorKeepMs,
  hourMs,
  longMs,
  newKey,
  clientPairFixture,
  StoreClient,
  type TestRunner,
  textOf,
} from './conformance-client.ts'

export function valueConformance({ describe, it }: TestRunner, engine: string, harness: CacheHarness): void {
  const withTwoClients = clientPairFixture(harness)

  describe(`the cache store ${engine}: values`, () => {
    it(
      'returns an empty result for a key that was never filled',
      withTwoClients(async (one) => {
        assert.deepEqual(await one.store.read(newKey()), emptyRead)
      }),
    )

    it(
      'returns a stored value to other clients byte for byte, with its version and remaining fresh time',
      withTwoClients(async (one, other) => {
        const key = newKey()
        const body = Buffer.from(Array.from({ length: 512 }, (_, index) => index % 256))
        const startedAt = performance.now()
        const token = await one.lease(key)
        assert.equal(
          await one.store.fill({ key, token, version: 7, raise: false, body, freshMs: hourMs, keepMs: 2 * hourMs, floorKeepMs }),
          'stored',
        )
        const read = await other.store.read(key)
        assert.deepEqual(Buffer.from(read.entry?.body ?? []), body)
        assert.equal(read.entry?.version, 7)
        // The client's estimate of the server's clock may be wrong by the duration of a request.
        const toleranceMs = 2 * (performance.now() - startedAt) + 50
        assert.ok(Math.abs((read.entry?.freshMs ?? 0) - hourMs) <= toleranceMs, `fresh for ${read.entry?.freshMs} ms`)
        assert.equal(read.belowMs, 0)
        assert.equal((await other.requestLease(key)).state, 'hit')
      }),
    )

    it(
      'accepts any text as a key, and does not confuse similar keys',
      withTwoClients(async (one, other) => {
        const start = newKey()
        const odd = ['a b', 'a\nb', 'a\0b', 'a}b{c', '{a}', 'ü', '日本語', '😀', 'a'.repeat(400), `${'a'.repeat(400)}b`, '%7d', '%257d']
        for (const text of odd) assert.equal(await one.fill(`${start}${text}`, null, null, text), 'stored')
        for (const text of odd) assert.equal(textOf(await other.store.read(`${start}${text}`)), text)
      }),
    )

    it(
      'reports a value as expired after its fresh time, but retains it so that it can be served stale',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.fill(key, await one.lease(key), 1, 'old', { freshMs: 30, keepMs: longMs })
        await wait(60)
        let read = await other.store.read(key)
        // Poll until the value is reported as expired. After only one request to a busy server, the client's estimate of the
        // server's clock is still imprecise.
        while ((read.entry?.freshMs ?? 0) > 0) read = await other.store.read(key)
        assert.equal(textOf(read), 'old')
        const result = await other.requestLease(key)
        assert.equal(result.state, 'leased')
        assert.equal(textOf(result.read), 'old')
      }),
    )
  })

  describe(`the cache store ${engine}: floors`, () => {
    it(
      'refuses a fill below the floor, and accepts a fill at the floor',
      withTwoClients(async (one, other) => {
        const key = newKey()
        const token = await one.lease(key)
        await other.raise(key, 5)
        assert.equal(await one.fill(key, token, 4, 'old'), 'below-floor')
        assert.equal(textOf(await one.store.read(key)), null)
        const again = await one.requestLease(key)
        assert.equal(again.read.floor, 5)
        assert.equal(again.state, 'leased')
        assert.equal(await one.fill(key, (again as { token: string }).token, 5, 'new'), 'stored')
        assert.equal(textOf(await other.store.read(key)), 'new')
      }),
    )

    it(
      'treats a value below the floor as a miss, reports how long it has been below, and retains it as stale',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.fill(key, await one.lease(key), 3, 'three')
        await other.raise(key, 4)
        assert.ok((await one.store.read(key)).belowMs > 0)
        const startedAt = performance.now()
        await wait(30)
        await one.raise(key, 5)
        await other.raise(key, 6)
        const sinceMs = performance.now() - startedAt
        const result = await one.requestLease(key)
        assert.equal(result.state, 'leased')
        assert.equal(result.read.floor, 6)
        assert.ok(result.read.belowMs > sinceMs - 5, `below for ${result.read.belowMs} ms of ${sinceMs}`)
        assert.equal(textOf(result.read), 'three')
        assert.equal(await one.fill(key, (result as { token: string }).token, 6, 'six'), 'stored')
        assert.equal((await other.store.read(key)).belowMs, 0)
      }),
    )

    it(
      'never lowers a floor, however often and in whatever order it is raised',
      withTwoClients(async (one, other) => {
        const key = newKey()
        const random = createRandom(5)
        const versions = random.shuffle([1, 2, 3, 4, 5, 6, 7, 8, 8, 7])
        await Promise.all(versions.map((version, index) => (index % 2 === 0 ? one : other).raise(key, version)))
        assert.equal((await one.store.read(key)).floor, 8)
        await one.raise(key, 2)
        assert.equal((await other.store.read(key)).floor, 8)
      }),
    )

    it(
      'still serves a value that is at or above a floor that was raised after the fill',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.fill(key, await one.lease(key), 9, 'nine')
        await other.raise(key, 9)
        assert.equal((await one.store.read(key)).belowMs, 0)
        assert.equal((await other.requestLease(key)).state, 'hit')
      }),
    )

    it(
      'adopts a higher floor that a caller sends with a lease request',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.fill(key, await one.lease(key), 3, 'three')
        const result = await other.requestLease(key, { floor: 6 })
        assert.equal(result.state, 'leased')
        assert.equal(result.read.floor, 6)
        assert.equal((await one.store.read(key)).floor, 6)
        await one.fill(key, null, 9, 'nine')
        assert.equal((await other.requestLease(key, { floor: 8 })).state, 'hit')
        assert.equal((await one.store.read(key)).floor, 8)
      }),
    )

    it(
      'does not raise the floor to the minVersion that a reader requests',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.fill(key, await one.lease(key), 3, 'three')
        assert.equal((await other.requestLease(key, { minVersion: 6 })).state, 'leased')
        assert.equal((await one.store.read(key)).floor, 0)
      }),
    )

    it(
      'retains a floor for floorKeepMs, however it was raised and whatever operation follows on its key',
      withTwoClients(async (one, other) => {
        const keepMs = 3_600_000
        const retention = { floorKeepMs: keepMs }
        const lease = (key: string, options = {}): Promise<string> => other.lease(key, { ...retention, ...options })
        const steps: Record<string, (key: string) => Promise<unknown>> = {
          'a lease': (key) => lease(key, { leaseMs: 100 }),
          'an extension': async (key) => other.store.extend(key, await lease(key), 100),
          'a released lease': async (key) => other.store.release(key, await lease(key)),
          'a value that expires sooner': async (key) =>
            other.fill(key, await lease(key), 5, 'five', { ...retention, freshMs: 100, keepMs: 100 }),
          'a value with a lower version': async (key) => other.fill(key, await lease(key), 4, 'four', retention),
          'an invalidation without a version': (key) => other.cut(key, keepMs),
        }
        const raises: Record<string, (key: string) => Promise<unknown>> = {
          'an invalidation': (key) => one.raise(key, 5, keepMs),
          'a lease with that version floor': (key) => one.lease(key, { ...retention, floor: 5, leaseMs: 1 }),
          'a value that is set': (key) => one.fill(key, null, 5, 'five', { ...retention, raise: true, freshMs: 1, keepMs: 1 }),
        }
        for (const [what, raise] of Object.entries(raises)) {
          const key = newKey()
          await raise(key)
          const remainingTtlMs = await harness.remainingTtlMs(key)
          assert.ok(remainingTtlMs > 0.9 * keepMs, `${what} keeps it for ${remainingTtlMs} ms`)
        }
        for (const [what, step] of Object.entries(steps)) {
          const key = newKey()
          await one.raise(key, 5, keepMs)
          await step(key)
          const remainingTtlMs = await harness.remainingTtlMs(key)
          assert.ok(remainingTtlMs > 0.9 * keepMs, `after ${what} it is kept for ${remainingTtlMs} ms`)
          assert.equal((await one.store.read(key)).floor, 5)
        }
      }),
    )

    it(
      'retains a value for keepMs, whatever operation follows on its key',
      withTwoClients(async (one, other) => {
        const steps: Record<string, (key: string) => Promise<unknown>> = {
          'a raised version floor': (key) => other.raise(key, 6),
          'a lease': (key) => other.lease(key, { refresh: true, leaseMs: 100 }),
          'an extension': async (key) => other.store.extend(key, await other.lease(key, { refresh: true }), 100),
          'a released lease': async (key) => other.store.release(key, await other.lease(key, { refresh: true })),
        }
        for (const [what, step] of Object.entries(steps)) {
          const key = newKey()
          await one.fill(key, null, 5, 'five', { freshMs: 10 * floorKeepMs, keepMs: 10 * floorKeepMs })
          await step(key)
          const remainingTtlMs = await harness.remainingTtlMs(key)
          assert.ok(remainingTtlMs > 9 * floorKeepMs, `after ${what} it is kept for ${remainingTtlMs} ms`)
          assert.equal(textOf(await one.store.read(key)), 'five')
        }
      }),
    )

    it(
      'can retain a value for two months',
      withTwoClients(async (one, other) => {
        const [key, keepMs] = [newKey(), 60 * 86_400_000]
        await one.fill(key, null, null, 'value', { freshMs: keepMs, keepMs })
        assert.equal(textOf(await other.store.read(key)), 'value')
        assert.ok((await harness.remainingTtlMs(key)) > keepMs - longMs)
      }),
    )

    it(
      'raises many keys and tags in one call',
      withTwoClients(async (one, other) => {
        const names = Array.from({ length: 300 }, newKey)
        await one.store.change(
          names.map((name, index) => ({ kind: 'key', name, version: index + 1 })),
          floorKeepMs,
        )
        assert.deepEqual(
          await Promise.all(names.map(async (name) => (await other.store.read(name)).floor)),
          names.map((_, index) => index + 1),
        )
      }),
    )
  })

  describe(`the cache store ${engine}: set`, () => {
    it(
      'raises the floor to the version of the value, and cancels the active lease',
      withTwoClients(async (one, other) => {
        const key = newKey()
        const token = await one.lease(key)
        assert.equal(await other.fill(key, null, 6, 'six', { raise: true }), 'stored')
        assert.equal(await one.fill(key, token, 6, 'loaded'), 'superseded')
        assert.equal(await other.fill(key, null, 5, 'five', { raise: true }), 'below-floor')
        const read = await one.store.read(key)
        assert.deepEqual([textOf(read), read.floor, read.entry?.version], ['six', 6, 6])
      }),
    )

    it(
      'stores a value without a version at the current floor',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.raise(key, 4)
        assert.equal(await other.fill(key, null, null, 'set'), 'stored')
        const read = await one.store.read(key)
        assert.deepEqual([textOf(read), read.floor, read.entry?.version], ['set', 4, 4])
      }),
    )
  })

  const { port } = harness
  if (port !== undefined) {
    describe(`the cache store ${engine}: a set that arrives after its deadline`, () => {
      for (const known of [true, false]) {
        it(
          `does not overwrite a value that was stored in the meantime, ${known ? 'after others' : 'as the first of its process'}`,
          withTwoClients(async (_, other) => {
            const proxy = await TcpProxy.to(port())
            const slow = new StoreClient(await harness.open(proxy.port))
            try {
              const key = newKey()
              if (known) assert.equal(await slow.fill(key, null, null, 'first', { withinMs: longMs }), 'stored')
              else await slow.store.claim(key, 'connected')
              proxy.hold('up')
              const late = slow.fill(key, null, null, 'old', { withinMs: 20 })
              assert.equal(await other.fill(key, null, null, 'new', { withinMs: longMs }), 'stored')
              await wait(50)
              proxy.heal()
              assert.equal(await late, 'superseded')
              assert.equal(textOf(await other.store.read(key)), 'new')
            } finally {
              await slow.store.close()
              await proxy.close()
            }
          }),
        )
      }
    })
  }
}
