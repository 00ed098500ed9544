/**
 * The conformance tests that every lock engine must pass. An engine's test file supplies its test runner, and a harness
 * that opens several clients on the same set of locks:
 *
 *   lockConformance({ describe, it }, 'redis', { open, crash })
 */
import assert from 'node:assert/strict'
import { HeadraceError } from '../../../src/std/errors/errors.ts'
import { timedOut, withTimeout } from '../../../src/std/async/timeout.ts'
import { type LockAnswer, type LockEngine, type LockRequest, readWriteLimit } from '../../../src/components/lock/contract.ts'
import { createLocks, type Locks } from '../../../src/components/lock/locks.ts'
import { createRandom } from '../../../src/std/random.ts'
import { testSeed as seed } from '../random-seed.ts'

export interface LockHarness {
  /** Opens another client on the same set of locks, as another process would. The test suite closes the client. */
  open(options?: { readonly waitersMax?: number }): Promise<LockEngine>
  /**
   * Simulates `kill -9` of a client: the client disconnects without releasing its locks. Resolves when the lock engine
   * also sees the connection as closed.
   */
  crash(engine: LockEngine): Promise<void>
}

export interface TestRunner {
  describe(name: string, define: () => void): void
  it(name: string, run: () => Promise<void>): void
}

/** The duration of leases and timeouts that must not expire during a test, even if the machine pauses. */
const longMs = 30_000
/** The duration of leases that must expire during a test. */
const shortMs = 300
/** The duration of leases and waits that a correct engine never waits out. */
const hourMs = 3_600_000
/** How long a test waits before it reports a hang. */
const hangMs = 120_000
let keys = 0
const newKey = (): string => `conformance:${process.pid}:${Date.now().toString(36)}:${keys++}`

/** Calls the engine directly. It generates an id for each acquisition, and records the grants that the engine pushes. */
class Client {
  readonly engine: LockEngine
  readonly #pushes = new Map<string, PromiseWithResolvers<number>>()
  readonly #breaks = new Map<string, PromiseWithResolvers<void>>()
  /** The ids of the acquisitions for which the engine has pushed a grant, in order of arrival. */
  readonly pushed: string[] = []
  #count = 0

  constructor(engine: LockEngine) {
    this.engine = engine
    engine.listen({
      granted: (id, token) => {
        this.pushed.push(id)
        this.#push(id).resolve(token)
      },
      broken: (id) => this.#break(id).resolve(),
      gap: () => {},
    })
  }

  id(): string {
    return `${this.engine.client}/${this.#count++}`
  }

  async acquire(key: string, options: Partial<LockRequest> = {}): Promise<{ readonly id: string; readonly result: LockAnswer }> {
    const id = options.id ?? this.id()
    const result = await this.engine.acquire({
      key,
      id,
      permits: readWriteLimit,
      limit: readWriteLimit,
      ttlMs: longMs,
      waitMs: longMs,
      tokenFloor: 0,
      ...options,
    })
    return { id, result }
  }

  /** Acquires the lock on a key, and asserts that the lock is granted immediately. */
  async hold(key: string, options: Partial<LockRequest> = {}): Promise<{ readonly id: string; readonly token: number }> {
    const { id, result } = await this.acquire(key, options)
    assert.equal(result.state, 'granted')
    return { id, token: (result as { token: number }).token }
  }

  /** Requests the lock on a key that is already held, and asserts that the request is queued. */
  async queue(key: string, options: Partial<LockRequest> = {}): Promise<string> {
    const { id, result } = await this.acquire(key, options)
    assert.equal(result.state, 'queued')
    return id
  }

  /** Resolves with the fencing token when the engine grants the lock to this queued acquisition. */
  granted(id: string): Promise<number> {
    return this.#push(id).promise
  }

  broken(id: string): Promise<void> {
    return this.#break(id).promise
  }

  #push(id: string): PromiseWithResolvers<number> {
    return this.#pushes.getOrInsertComputed(id, () => Promise.withResolvers<number>())
  }

  #break(id: string): PromiseWithResolvers<void> {
    return this.#breaks.getOrInsertComputed(id, () => Promise.withResolvers<void>())
  }
}

export function lockConformance(runner: TestRunner, name: string, harness: LockHarness): void {
  const { describe } = runner

  /** Defines a test that gets the given number of clients. The clients are opened before the test and closed after it. */
  const it = (title: string, clients: number, run: (...clients: Client[]) => Promise<void>): void =>
    runner.it(title, async () => {
      const opened = await Promise.all(Array.from({ length: clients }, () => harness.open()))
      try {
        await run(...opened.map((engine) => new Client(engine)))
      } finally {
        await Promise.all(opened.map((engine) => engine.close()))
      }
    })
  type Two = [Client, Client]
  type Three = [Client, Client, Client]

  describe(`the lock engine ${name}`, () => {
    it('grants a free key, and returns the same token if the acquisition is repeated', 1, async (...all) => {
      const [a] = all as [Client]
      const key = newKey()
      const start = performance.now()
      const first = await a.hold(key)
      const again = await a.acquire(key, { id: first.id })
      assert.equal(again.result.state, 'granted')
      assert.equal((again.result as { token: number }).token, first.token)
      const { remainingMs } = again.result as { remainingMs: number }
      const tookMs = performance.now() - start
      assert.ok(remainingMs > longMs - tookMs - 5_000 && remainingMs <= longMs, `remaining ${remainingMs}`)
    })

    it('refuses a held key immediately if waitMs is 0, and does not queue the request', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      const held = await a.hold(key)
      const { result } = await b.acquire(key, { waitMs: 0 })
      assert.equal(result.state, 'refused')
      assert.equal((await a.engine.release(key, held.id)).held, true)
      assert.deepEqual(await a.engine.list(10_000).then((found) => found.filter((lock) => lock.key === key)), [])
      await b.hold(key)
    })

    it('grants a lock to the waiters of several clients in order of arrival, and notifies each waiter once', 3, async (...all) => {
      const [a, b, c] = all as Three
      const key = newKey()
      let current = { client: a, id: (await a.hold(key)).id }
      const queue: { client: Client; id: string }[] = []
      for (let round = 0; round < 4; round++) {
        for (const client of [c, a, b]) queue.push({ client, id: await client.queue(key) })
      }
      for (const next of queue) {
        await current.client.engine.release(key, current.id)
        await next.client.granted(next.id)
        const others = queue.filter((other) => queue.indexOf(other) > queue.indexOf(next))
        for (const other of others) assert.ok(!other.client.pushed.includes(other.id), 'somebody overtook')
        current = next
      }
      await current.client.engine.release(key, current.id)
      for (const client of [a, b, c]) assert.equal(new Set(client.pushed).size, client.pushed.length, 'a push came twice')
      assert.equal(a.pushed.length + b.pushed.length + c.pushed.length, queue.length)
    })

    it('issues strictly increasing tokens across holders, clients, lock types and token floors', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      let last = 0
      const next = (token: number): void => {
        assert.ok(token > last, `${token} after ${last}`)
        last = token
      }
      for (let round = 0; round < 20; round++) {
        const client = round % 2 === 0 ? a : b
        const held = await client.hold(key, round % 3 === 0 ? { permits: 1 } : {})
        next(held.token)
        const waiting = await b.queue(key)
        await client.engine.release(key, held.id)
        next(await b.granted(waiting))
        await b.engine.release(key, waiting)
      }
      const ahead = last + 5_000_000_000
      const held = await a.hold(key, { tokenFloor: ahead })
      assert.ok(held.token > ahead)
      next(held.token)
      await a.engine.release(key, held.id)
      next((await b.hold(key)).token)
    })

    it('derives tokens from the clock in microseconds, so that tokens still increase after all data is lost', 1, async (...all) => {
      const [a] = all as [Client]
      const before = Date.now() * 1_000
      const { token } = await a.hold(newKey())
      assert.ok(token > before - 5_000_000 && token < Date.now() * 1_000 + 60_000_000, `token ${token} at ${before}`)
    })

    it('expires a lease that is not extended, grants the lock to the next waiter, and refuses the old holder', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      const old = await a.hold(key)
      const id = await b.queue(key)
      const start = performance.now()
      assert.equal((await a.engine.extend(key, old.id, old.token, shortMs)).held, true)
      const { result } = await b.acquire(key, { id })
      if (result.state === 'queued') assert.ok(result.endsInMs > 0 && result.endsInMs <= shortMs, `ends in ${result.endsInMs}`)
      const token = await untilGranted(b, key, id)
      const tookMs = performance.now() - start
      assert.ok(tookMs >= shortMs - 5, `granted after ${tookMs} ms of ${shortMs}`)
      assert.ok(token > old.token)
      assert.equal((await a.engine.extend(key, old.id, old.token, longMs)).held, false)
      assert.equal((await a.engine.release(key, old.id)).held, false)
      assert.equal((await b.engine.extend(key, id, token, longMs)).held, true)
    })

    it('expires shortened leases at their new deadline', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      const readers = [await a.hold(key, { permits: 1, ttlMs: hourMs }), await a.hold(key, { permits: 1, ttlMs: hourMs })]
      const writer = await b.queue(key, { waitMs: hourMs })
      for (const { id, token } of readers) await a.engine.extend(key, id, token, shortMs)
      await unlessHanging(untilGranted(b, key, writer), 'the shortened leases did not expire')
    })

    it('extends a lease only if both the id and the token match', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      const { id, token } = await a.hold(key, { ttlMs: longMs / 2 })
      assert.equal((await a.engine.extend(key, id, token - 1, longMs)).held, false)
      assert.equal((await b.engine.extend(key, b.id(), token, longMs)).held, false)
      const leftMs = async (): Promise<number> =>
        (await b.engine.list(10_000)).find((lock) => lock.key === key)?.holders[0]?.remainingMs ?? 0
      assert.ok((await leftMs()) <= longMs / 2)
      assert.equal((await a.engine.extend(key, id, token, longMs)).held, true)
      assert.ok((await leftMs()) > longMs / 2)
      await a.engine.release(key, id)
    })

    it('does not extend an expired lease, even if no other client has requested the key', 1, async (...all) => {
      const [a] = all as [Client]
      const [alone, together] = [newKey(), newKey()]
      await a.hold(together, { permits: 1 })
      for (const [key, permits] of [
        [alone, readWriteLimit],
        [together, 1],
      ] as const) {
        const { id, token } = await a.hold(key, { permits, ttlMs: 50 })
        await until(async () => (await a.engine.list(10_000)).every(({ holders }) => holders.every((holder) => holder.id !== id)))
        assert.equal((await a.engine.extend(key, id, token, longMs)).held, false)
      }
    })

    it('grants a waiter the lease duration that it requested, not the duration of the previous holder', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      const first = await a.hold(key)
      const next = await b.queue(key, { ttlMs: longMs / 3 })
      await a.engine.release(key, first.id)
      await b.granted(next)
      const { result } = await a.acquire(key, { waitMs: 0 })
      assert.equal(result.state, 'refused')
      const { endsInMs } = result as { endsInMs: number }
      assert.ok(endsInMs > 0 && endsInMs <= longMs / 3, `ends in ${endsInMs} ms of ${longMs / 3}`)
    })

    it('ignores a release that is repeated, has an unknown id, or does not come from the holder', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      assert.equal((await a.engine.release(key, a.id())).held, false)
      const held = await a.hold(key)
      assert.equal((await b.engine.release(key, b.id())).held, false)
      assert.equal((await b.acquire(key, { waitMs: 0 })).result.state, 'refused')
      assert.equal((await a.engine.release(key, held.id)).held, true)
      assert.equal((await a.engine.release(key, held.id)).held, false)
    })

    it('admits several readers or a single writer, and does not let a reader overtake a waiting writer', 3, async (...all) => {
      const [a, b, c] = all as Three
      const key = newKey()
      const reader = { permits: 1 }
      const first = await a.hold(key, reader)
      const second = await b.hold(key, reader)
      const writer = await c.queue(key)
      const late = await a.queue(key, reader)
      const later = await b.queue(key, reader)
      await a.engine.release(key, first.id)
      assert.deepEqual(c.pushed, [])
      await b.engine.release(key, second.id)
      await c.granted(writer)
      assert.deepEqual([...a.pushed, ...b.pushed], [])
      await c.engine.release(key, writer)
      const tokens = await Promise.all([a.granted(late), b.granted(later)])
      assert.notEqual(tokens[0], tokens[1])
    })

    it('never grants more permits of a semaphore than its limit', 3, async (...all) => {
      const random = createRandom(seed)
      const [key, limit] = [newKey(), 5]
      const parts = await Promise.all([2, 3].map((permits, index) => (all[index] as Client).hold(key, { permits, limit })))
      assert.equal((await (all[2] as Client).acquire(key, { permits: 1, limit, waitMs: 0 })).result.state, 'refused')
      for (const [index, { id }] of parts.entries()) await (all[index] as Client).engine.release(key, id)
      let out = 0
      try {
        await Promise.all(
          Array.from({ length: 30 }, async (_, worker) => {
            const client = all[worker % 3] as Client
            for (let turn = 0; turn < 4; turn++) {
              const permits = random.between(1, 3)
              const { id, result } = await client.acquire(key, { permits, limit })
              assert.notEqual(result.state, 'refused')
              if (result.state === 'queued') await client.granted(id)
              out += permits
              assert.ok(out <= limit, `${out} permits of ${limit} are out`)
              await new Promise((resolve) => setImmediate(resolve))
              out -= permits
              assert.equal((await client.engine.release(key, id)).held, true)
            }
          }),
        )
      } catch (error) {
        throw new Error(`with HEADRACE_SEED=${seed}: ${String(error)}`, { cause: error })
      }
    })

    it('does not let a request for few permits overtake a waiting request for many permits', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      const held = await a.hold(key, { permits: 2, limit: 3 })
      const large = await b.queue(key, { permits: 3, limit: 3 })
      assert.equal((await a.acquire(key, { permits: 1, limit: 3, waitMs: 0 })).result.state, 'refused')
      const small = await a.queue(key, { permits: 1, limit: 3 })
      await a.engine.release(key, held.id)
      await b.granted(large)
      assert.deepEqual(a.pushed, [])
      await b.engine.release(key, large)
      await a.granted(small)
    })

    it('refuses a different limit while a key is in use, and accepts that limit once the key is free', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      const held = await a.hold(key, { permits: 1, limit: 3 })
      const { result } = await b.acquire(key, { permits: 1, limit: 4 })
      assert.deepEqual(result, { state: 'limit-differs', limit: 3 })
      await a.engine.release(key, held.id)
      await b.hold(key, { permits: 4, limit: 4 })
    })

    it('skips crashed waiters without delay, both at the front and in the middle of the queue', 3, async (...all) => {
      const [a, b, c] = all as Three
      const key = newKey()
      const held = await a.hold(key)
      const forAnHour = { ttlMs: hourMs, waitMs: hourMs }
      await c.queue(key, forAnHour)
      const first = await b.queue(key, { waitMs: hourMs })
      await c.queue(key, forAnHour)
      const second = await a.queue(key, { waitMs: hourMs })
      await harness.crash(c.engine)
      await a.engine.release(key, held.id)
      await unlessHanging(b.granted(first), 'the dead waiter at the front was not skipped')
      await b.engine.release(key, first)
      await unlessHanging(a.granted(second), 'the dead waiter in the middle was not skipped')
      assert.equal((await a.engine.list(10_000)).find((lock) => lock.key === key)?.waiting, 0)
    })

    it('skips a crashed writer that is queued ahead of live readers while other readers hold the lock', 3, async (...all) => {
      const [a, b, c] = all as Three
      const key = newKey()
      await a.hold(key, { permits: 1 })
      await c.queue(key)
      await harness.crash(c.engine)
      const { id, result } = await b.acquire(key, { permits: 1 })
      if (result.state === 'queued') await b.granted(id)
      else assert.equal(result.state, 'granted')
    })

    it('skips waiters whose deadline has passed', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      const held = await a.hold(key)
      await b.queue(key, { waitMs: 1 })
      const live = await b.queue(key)
      await a.engine.extend(key, held.id, held.token, 50)
      assert.equal(await untilGranted(b, key, live), await b.granted(live))
      assert.equal(b.pushed.length, 1)
    })

    it('lets a waiter leave the queue, and does not grant the lock to that waiter', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      const held = await a.hold(key)
      const gone = await b.queue(key)
      const live = await a.queue(key)
      assert.equal((await b.engine.release(key, gone)).held, true)
      await a.engine.release(key, held.id)
      await a.granted(live)
      assert.deepEqual(b.pushed, [])
    })

    it('grants the lock to a queued reader when the blocked writer ahead of it leaves the queue', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      await a.hold(key, { permits: 1 })
      const writer = await a.queue(key)
      const reader = await b.queue(key, { permits: 1 })
      await a.engine.release(key, writer)
      await b.granted(reader)
    })

    runner.it('limits the number of waiters for a key to waitersMax', async () => {
      const engine = await harness.open({ waitersMax: 2 })
      try {
        const a = new Client(engine)
        const key = newKey()
        await a.hold(key)
        const first = await a.queue(key)
        await a.queue(key)
        assert.equal((await a.acquire(key)).result.state, 'full')
        await engine.release(key, first)
        await a.queue(key)
      } finally {
        await engine.close()
      }
    })

    it('treats different keys as different locks, whatever characters they contain', 1, async (...all) => {
      const [a] = all as [Client]
      const base = newKey()
      const odd = [
        base,
        `${base}}`,
        `{${base}`,
        `${base}:q`,
        `${base}%7d`,
        `${base} x\n\t'"\\;--`,
        `${base}\u00e9`,
        `${base}e\u0301`,
        `${base}\u{1f600}`,
        `${base}${'x'.repeat(512 - base.length)}`,
      ]
      const held = []
      for (const key of odd) held.push(await a.hold(key))
      const listed = (await a.engine.list(10_000)).map((lock) => lock.key).filter((key) => key.includes(base))
      assert.deepEqual([...listed].sort(), [...odd].sort())
      for (const [index, key] of odd.entries()) assert.equal((await a.engine.release(key, (held[index] as { id: string }).id)).held, true)
    })

    it('lists the holders of a lock and the number of its waiters', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      const held = await a.hold(key, { permits: 2, limit: 3 })
      await b.hold(key, { permits: 1, limit: 3 })
      await b.queue(key, { permits: 1, limit: 3 })
      const lock = (await b.engine.list(10_000)).find((found) => found.key === key)
      assert.equal(lock?.limit, 3)
      assert.equal(lock?.waiting, 1)
      assert.equal(lock?.holders.length, 2)
      const mine = lock?.holders.find((holder) => holder.id === held.id)
      assert.equal(mine?.token, held.token)
      assert.equal(mine?.permits, 2)
      assert.ok((mine?.remainingMs ?? 0) > 1_000)
      assert.equal((await b.engine.list(1)).length, 1)
    })

    it('breaks a lock by force: notifies the holder, and grants the lock to the next waiter with a higher token', 2, async (...all) => {
      const [a, b] = all as Two
      const key = newKey()
      // A client is notified of a broken lock only if it listens for that key, which it does once it has waited for the key.
      const first = await b.hold(key)
      const id = await a.queue(key)
      await b.engine.release(key, first.id)
      const held = { id, token: await a.granted(id) }
      const next = await b.queue(key)
      assert.equal(await b.engine.break(key, 'nobody/0'), 0)
      assert.equal(await b.engine.break(key), 1)
      assert.ok((await b.granted(next)) > held.token)
      await a.broken(held.id)
      assert.equal((await a.engine.extend(key, held.id, held.token, longMs)).held, false)
      assert.equal(await b.engine.break(newKey()), 0)
    })

    createLocksConformance(runner, harness)
  })
}

function createLocksConformance(runner: TestRunner, harness: LockHarness): void {
  const it = (title: string, clients: number, run: (engines: readonly LockEngine[]) => Promise<void>): void =>
    runner.it(title, async () => {
      const opened = await Promise.all(Array.from({ length: clients }, () => harness.open()))
      try {
        await run(opened)
      } finally {
        await Promise.all(opened.map((engine) => engine.close()))
      }
    })

  const longTimeouts = { ttlMs: 2 * longMs, waitMs: 2 * longMs }

  it('grants a lock to one caller at a time, and eventually to every caller of every client', 3, async (engines) => {
    const locks = engines.map((engine) => createLocks(engine, longTimeouts))
    const key = newKey()
    let inside = 0
    let last = 0
    let done = 0
    await Promise.all(
      Array.from({ length: 60 }, (_, caller) =>
        (locks[caller % 3] as (typeof locks)[number]).using(key, async (lease) => {
          inside += 1
          assert.equal(inside, 1, 'two callers are inside')
          assert.ok(lease.token > last, 'a token did not grow')
          last = lease.token
          await new Promise((resolve) => setImmediate(resolve))
          assert.equal(lease.held, true)
          inside -= 1
          done += 1
        }),
      ),
    )
    assert.equal(done, 60)
    for (const each of locks) {
      assert.deepEqual(each.counts, { held: 0, waiting: 0 })
      await each.close()
    }
  })

  it('stops waiting at the timeout or when the signal aborts, and leaves no entry in the queue', 2, async (engines) => {
    const [mine, theirs] = engines.map((engine) => createLocks(engine, { ...longTimeouts, waitMs: hourMs })) as [Locks, Locks]
    const key = newKey()
    const held = await theirs.acquire(key)
    const start = performance.now()
    const waiting = unlessHanging(mine.acquire(key, { waitMs: 120 }), 'the wait did not end at its timeout')
    await assert.rejects(waiting, (error) => HeadraceError.is(error) && error.code === 'lock-timeout')
    const tookMs = performance.now() - start
    assert.ok(tookMs >= 115, `it took ${tookMs} ms`)
    const controller = new AbortController()
    const aborted = mine.acquire(key, { signal: controller.signal })
    await queued(mine, 1)
    controller.abort(new Error('enough'))
    await assert.rejects(aborted, /enough/)
    assert.equal(await mine.tryAcquire(key), null)
    await held.release()
    await until(async () => (await mine.list()).every((lock) => lock.key !== key))
    const lease = await mine.tryAcquire(key)
    assert.ok(lease !== null)
    for (const each of [mine, theirs]) await each.close()
  })

  it('extends a lease automatically for as long as it is held', 2, async (engines) => {
    const [mine, theirs] = engines.map((engine) => createLocks(engine)) as [Locks, Locks]
    const key = newKey()
    // The lease is extended automatically after a third of its duration.
    const lease = await mine.acquire(key, { ttlMs: 4_500 })
    let lastMs = Number.POSITIVE_INFINITY
    await until(async () => {
      const beforeMs = lastMs
      lastMs = (await theirs.list()).find((lock) => lock.key === key)?.holders[0]?.remainingMs ?? 0
      return lastMs > beforeMs
    })
    assert.equal(lease.held, true)
    assert.equal(lease.signal.aborted, false)
    assert.equal(await lease.release(), true)
    for (const each of [mine, theirs]) await each.close()
  })

  it('reports an unextended lease as lost before another caller gets the lock, and aborts its signal', 2, async (engines) => {
    const [mine, theirs] = engines.map((engine) => createLocks(engine, longTimeouts)) as [Locks, Locks]
    const key = newKey()
    const lease = await mine.acquire(key, { ttlMs: shortMs, extend: false })
    const aborted = new Promise((resolve) => lease.signal.addEventListener('abort', resolve))
    const next = await theirs.acquire(key)
    assert.equal(lease.held, false, 'the lock was handed on before its lease was over')
    await aborted
    assert.ok(HeadraceError.is(lease.signal.reason) && lease.signal.reason.code === 'lease-lost')
    assert.throws(() => lease.assertHeld(), /lost/)
    assert.equal(await lease.release(), false)
    assert.equal(await next.release(), true)
    for (const each of [mine, theirs]) await each.close()
  })

  it('acquires all of several keys or none, in sorted order, so that callers do not deadlock', 3, async (engines) => {
    const locks = engines.map((engine) => createLocks(engine, longTimeouts))
    const [a, b, c] = [newKey(), newKey(), newKey()]
    const orders = [
      [a, b, c],
      [c, b, a],
      [b, a],
      [c, a],
      [b, c],
    ]
    const inside = new Set<string>()
    await Promise.all(
      Array.from({ length: 30 }, async (_, caller) => {
        const wanted = orders[caller % orders.length] as string[]
        await (locks[caller % 3] as (typeof locks)[number]).using(wanted, async (lease) => {
          assert.deepEqual([...lease.keys], [...wanted].sort())
          for (const key of wanted) {
            assert.ok(!inside.has(key), 'a key is held twice')
            inside.add(key)
          }
          await new Promise((resolve) => setImmediate(resolve))
          for (const key of wanted) inside.delete(key)
        })
      }),
    )
    const first = locks[0] as (typeof locks)[number]
    const second = locks[1] as (typeof locks)[number]
    const blocker = await second.acquire(b)
    await assert.rejects(first.acquire([a, b, c], { waitMs: 100 }), /not free within/)
    assert.equal(await first.tryAcquire([c, b]), null)
    await until(async () => (await second.tryAcquire([a, c]))?.release() ?? false)
    await blocker.release()
    for (const each of locks) await each.close()
  })
}

/** Like a waiter of `createLocks`, repeats the request whenever the blocking lease should have expired. */
async function untilGranted(client: Client, key: string, id: string): Promise<number> {
  for (;;) {
    const push = client.granted(id)
    const { result } = await client.acquire(key, { id })
    if (result.state === 'granted') return result.token
    const first = await withTimeout(push, (result as { endsInMs: number }).endsInMs + 2)
    if (first !== timedOut) return first
  }
}

const queued = (locks: { readonly counts: { readonly waiting: number } }, waiting: number): Promise<void> =>
  until(async () => locks.counts.waiting === waiting)

const unlessHanging = <T>(work: Promise<T>, failure: string): Promise<T> => withTimeout(work, hangMs, () => assert.fail(failure))

/** For changes that emit no event. */
async function until(condition: () => Promise<boolean>): Promise<void> {
  const deadline = performance.now() + longMs
  while (!(await condition())) {
    assert.ok(performance.now() < deadline, `it did not happen within ${longMs} ms`)
    await new Promise((resolve) => setTimeout(resolve, 5))
  }
}
