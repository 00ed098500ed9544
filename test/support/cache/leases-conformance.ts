/** Tests the leases of a shared cache store. A lease is the right to load the value of a key. Part of the suite in `conformance.ts`. */
import assert from 'node:assert/strict'
import { setTimeout as wait } from 'node:timers/promises'
import { type CacheHarness, hourMs, longMs, newKey, clientPairFixture, type TestRunner, textOf } from './conformance-client.ts'

export function leaseConformance({ describe, it }: TestRunner, engine: string, harness: CacheHarness): void {
  const withTwoClients = clientPairFixture(harness)

  describe(`the cache store ${engine}: leases`, () => {
    it(
      'grants the lease to one of many callers, and wakes the other callers when the value is stored',
      withTwoClients(async (one, other) => {
        const key = newKey()
        const results = await Promise.all(
          Array.from({ length: 20 }, (_, index) => (index % 2 === 0 ? one : other).requestLease(key, { leaseMs: hourMs })),
        )
        const leased = results.filter((result) => result.state === 'leased')
        assert.equal(leased.length, 1)
        const waiting = results.flatMap((result) => (result.state === 'wait' ? [result.filled(hourMs)] : []))
        assert.equal(waiting.length, 19)
        assert.equal(await one.fill(key, leased[0]?.token ?? '', 1, 'value'), 'stored')
        // A store without push notifications wakes its waiters periodically, so they must read the key again.
        for (;;) {
          await Promise.all(waiting)
          if (textOf(await other.store.read(key)) === 'value') break
        }
      }),
    )

    it(
      'grants the lease to another caller after the holder releases it',
      withTwoClients(async (one, other) => {
        const key = newKey()
        const token = await one.lease(key)
        const result = await other.requestLease(key)
        assert.equal(result.state, 'wait')
        const filled = result.state === 'wait' ? result.filled(longMs) : Promise.resolve()
        await one.store.release(key, token)
        await filled
        assert.equal((await other.requestLease(key)).state, 'leased')
        assert.equal(await one.fill(key, token, 1, 'late'), 'superseded')
      }),
    )

    it(
      'stops waiting for a load when the timeout expires or the signal is aborted',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.lease(key, { leaseMs: hourMs })
        const result = await other.requestLease(key)
        assert.equal(result.state, 'wait')
        const { filled } = result as Extract<typeof result, { state: 'wait' }>
        const stop = new AbortController()
        const waits = [filled(20), filled(hourMs, stop.signal)]
        stop.abort()
        await Promise.all(waits)
      }),
    )

    it(
      'expires a lease that is not extended, and refuses a fill by the old holder once another caller has the lease',
      withTwoClients(async (one, other) => {
        const key = newKey()
        const first = await one.lease(key, { leaseMs: 300 })
        let second = await other.requestLease(key)
        while (second.state === 'wait') {
          await second.filled(hourMs)
          second = await other.requestLease(key)
        }
        assert.equal(second.state, 'leased')
        assert.equal(await one.store.extend(key, first, longMs), false)
        assert.equal(await one.fill(key, first, 1, 'late'), 'superseded')
        assert.equal(await other.fill(key, (second as { token: string }).token, 1, 'in time'), 'stored')
        assert.equal(textOf(await one.store.read(key)), 'in time')
      }),
    )

    it(
      'does not expire a lease that was extended',
      withTwoClients(async (one, other) => {
        const leaseMs = 500
        let [key, token, inTime] = ['', '', false]
        // On a busy machine, the lease can expire before it is extended. Such an attempt proves nothing, so repeat it.
        for (let attempts = 0; !inTime && attempts < 20; attempts++) {
          key = newKey()
          const startedAt = performance.now()
          token = await one.lease(key, { leaseMs })
          const held = await one.store.extend(key, token, longMs)
          inTime = performance.now() - startedAt < leaseMs
          if (inTime) assert.equal(held, true)
        }
        await wait(leaseMs)
        assert.equal((await other.requestLease(key)).state, 'wait')
        assert.equal(await one.store.extend(key, 'not-the-token---', longMs), false)
      }),
    )

    it(
      'grants a new lease after the floor is raised, because the load in flight may have read older data',
      withTwoClients(async (one, other) => {
        const key = newKey()
        const first = await one.lease(key)
        await other.raise(key, 3)
        const second = await other.lease(key)
        assert.equal(await one.fill(key, first, 3, 'first'), 'superseded')
        assert.equal(await other.fill(key, second, 3, 'second'), 'stored')
      }),
    )

    it(
      'does not release the current lease when an earlier holder releases its lease late',
      withTwoClients(async (one, other) => {
        const key = newKey()
        const first = await one.lease(key)
        await other.raise(key, 3)
        const second = await other.lease(key)
        await one.store.release(key, first)
        assert.equal((await one.requestLease(key)).state, 'wait')
        assert.equal(await other.fill(key, second, 3, 'second'), 'stored')
      }),
    )

    it(
      'refuses a fill whose lease the server has evicted',
      withTwoClients(async (one, other) => {
        const key = newKey()
        const token = await one.lease(key)
        await harness.evict(key)
        assert.equal(await one.fill(key, token, 1, 'old'), 'superseded')
        assert.equal(textOf(await other.store.read(key)), null)
      }),
    )

    it(
      'cancels the lease and deletes the value on an invalidation without a version',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.fill(key, await one.lease(key), 3, 'three')
        const token = await one.lease(key, { refresh: true })
        await other.cut(key)
        assert.equal(await one.fill(key, token, 3, 'three again'), 'superseded')
        assert.equal(textOf(await one.store.read(key)), null)
        assert.equal((await one.requestLease(key)).state, 'leased')
      }),
    )

    it(
      'cancels the lease but preserves the version floor on an invalidation without a version',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.raise(key, 3)
        const token = await one.lease(key)
        await other.cut(key)
        assert.equal(await one.fill(key, token, 3, 'three'), 'superseded')
        assert.equal((await one.store.read(key)).floor, 3)
      }),
    )

    it(
      'grants one lease for the early refresh of a fresh value, and still serves that value',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.fill(key, await one.lease(key), 3, 'three')
        const token = await one.lease(key, { refresh: true })
        assert.equal((await other.requestLease(key, { refresh: true })).state, 'wait')
        assert.equal((await other.requestLease(key)).state, 'hit')
        assert.equal(await one.fill(key, token, 4, 'four'), 'stored')
        assert.equal(textOf(await other.store.read(key)), 'four')
      }),
    )

    it(
      'lets any load at the version floor replace an expired value, even one with a higher version',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.fill(key, await one.lease(key), 8, 'eight', { freshMs: 1 })
        await new Promise((resolve) => setTimeout(resolve, 5))
        assert.equal(await other.fill(key, await other.lease(key), 0, 'gone'), 'stored')
      }),
    )

    it(
      'does not let an older load replace a newer value',
      withTwoClients(async (one, other) => {
        const key = newKey()
        await one.fill(key, await one.lease(key), 8, 'eight')
        const token = await other.lease(key, { refresh: true })
        assert.equal(await other.fill(key, token, 7, 'seven'), 'below-floor')
        assert.equal(textOf(await one.store.read(key)), 'eight')
        // The refused fill has released the lease, so the next request gets a lease without waiting.
        await other.lease(key, { refresh: true })
      }),
    )
  })
}
