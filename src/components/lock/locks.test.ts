import { inspect } from 'node:util'
import { describe, expect, it, vi } from 'vitest'
import { type DiagnosticEvents, listen } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { bufferedResponse, blockEventLoop } from '../../../test/support/process-pause.ts'
import { type LockEngine, type LockEvents, readWriteLimit } from './contract.ts'
import { memoryLocks } from './memory/engine.ts'
import { MemoryLockStore } from './memory/store.ts'
import { sleepAwareClock, type LockClock } from './clock.ts'
import { createLocks, type Locks } from './locks.ts'
import type { Lease } from './lease.ts'
import type { AcquireOptions, LocksOptions } from './options.ts'
import { freezeFor, useSteppedClock } from '../../../test/support/stepped-clock.ts'

/** A fake clock that the test advances manually, so that no test has to wait for real time. */
class ManualClock implements LockClock {
  time = 1_000
  readonly #timers = new Map<number, { readonly at: number; readonly callback: () => void }>()
  #count = 0

  now(): number {
    return this.time
  }

  set(callback: () => void, ms: number): unknown {
    this.#timers.set(++this.#count, { at: this.time + ms, callback })
    return this.#count
  }

  clear(timer: unknown): void {
    this.#timers.delete(timer as number)
  }

  get timers(): number {
    return this.#timers.size
  }

  /** Advances the clock by `ms`, and runs the timers that expire in that time. Pending promise callbacks run between the timers. */
  async advance(ms: number): Promise<void> {
    const end = this.time + ms
    await settled()
    for (;;) {
      const due = [...this.#timers].filter(([, timer]) => timer.at <= end).sort(([, a], [, b]) => a.at - b.at)[0]
      if (due === undefined) break
      this.#timers.delete(due[0])
      this.time = Math.max(this.time, due[1].at)
      due[1].callback()
      await settled()
    }
    this.time = end
    await settled()
  }

  /** Advances the clock without running any timer, which simulates a paused process. */
  stopFor(ms: number): void {
    this.time += ms
  }
}

async function settled(): Promise<void> {
  for (let turn = 0; turn < 100; turn++) await Promise.resolve()
}

interface World {
  readonly clock: ManualClock
  readonly store: MemoryLockStore
  open(options?: LocksOptions, wrap?: (engine: LockEngine) => LockEngine): Locks
}

function world(): World {
  const clock = new ManualClock()
  const store = new MemoryLockStore({ now: () => clock.time, wallUs: () => clock.time * 1_000 })
  return {
    clock,
    store,
    open: (options = {}, wrap = (engine) => engine) => createLocks(wrap(memoryLocks({ store })), { clock, random: () => 0.5, ...options }),
  }
}

const codeOf = (work: Promise<unknown>): Promise<string> =>
  work.then(
    () => 'it succeeded',
    (error: unknown) => (HeadraceError.is(error) ? error.code : String(error)),
  )

it('lock engines refuse unknown options, and suggest the closest valid name', async () => {
  const { redisLocks } = await import('./redis/engine.ts')
  const { postgresLocks } = await import('./postgres/engine.ts')
  const { sqliteLocks } = await import('./sqlite/engine.ts')
  for (const make of [redisLocks, postgresLocks, sqliteLocks] as ((options: object) => unknown)[]) {
    expect(() => make({ timeOutMs: 5 })).toThrow(/has no option 'timeOutMs'; did you mean 'timeoutMs'/)
  }
})

describe('validation of lock arguments', () => {
  const locks = createLocks(memoryLocks())

  it('refuses keys that are empty, too long, not strings, or contain invalid characters', async () => {
    const bad: unknown[] = [
      '',
      'x'.repeat(513),
      'é'.repeat(257),
      'a\0b',
      'a\ud800b',
      7,
      null,
      undefined,
      [],
      ['a', ''],
      Array.from({ length: 65 }, (_, index) => `k${index}`),
    ]
    for (const key of bad) {
      expect(await codeOf(locks.acquire(key as string)), inspect(key)).toBe('lock-key-invalid')
      expect(await codeOf(locks.tryAcquire(key as string)), inspect(key)).toBe('lock-key-invalid')
      expect(await codeOf(locks.using(key as string, () => 1)), inspect(key)).toBe('lock-key-invalid')
    }
    for (const key of ['x'.repeat(512), 'é'.repeat(256), '😀', ' ', '\n']) await (await locks.acquire(key)).release()
  })

  it('refuses lease and wait times that are out of range or not integers, and refuses unknown options', async () => {
    const bad: AcquireOptions[] = [
      { ttlMs: 0 },
      { ttlMs: 49 },
      { ttlMs: 86_400_001 },
      { ttlMs: Number.NaN },
      { ttlMs: 100.5 },
      { ttlMs: '100' as never },
      { waitMs: -1 },
      { waitMs: 1e12 },
      { tokenFloor: 2 ** 53 },
      { mode: 'both' as never },
      { reentrant: 1 as never },
    ]
    for (const options of bad) expect(await codeOf(locks.acquire('k', options)), inspect(options)).toBe('option-invalid')
    await expect(locks.acquire('k', { ttl: 5 } as never)).rejects.toThrow("did you mean 'ttlMs'")
    expect(() => createLocks(memoryLocks(), { waitms: 5 } as never)).toThrow("did you mean 'waitMs'")
    expect(() => createLocks(memoryLocks(), { ttlMs: 0 })).toThrow(/ttlMs must be a whole number/)
    expect(() => locks.semaphore('k', 0)).toThrow(/limit must be/)
    expect(await codeOf(locks.semaphore('k', 2).acquire({ permits: 3 }))).toBe('option-invalid')
  })
})

describe('holding a lock', () => {
  it('releases the lock at the end of an `await using` block, and at the end of `using()`', async () => {
    const locks = createLocks(memoryLocks())
    {
      await using lease = await locks.acquire('k')
      expect(lease.held).toBe(true)
      expect(locks.counts.held).toBe(1)
      expect(await locks.tryAcquire('k')).toBeNull()
    }
    expect(locks.counts.held).toBe(0)
    expect(await locks.using('k', (lease) => lease.token)).toBeGreaterThan(0)
    await expect(locks.using('k', () => Promise.reject(new Error('mine')))).rejects.toThrow('mine')
    expect(locks.counts.held).toBe(0)
  })

  it('reports that the lease was lost before the callback finished, unless the callback itself failed', async () => {
    const { clock, store, open } = world()
    const locks = open({ ttlMs: 1_000 })
    const lost = codeOf(locks.using('k', () => clock.advance(1_001), { extend: false }))
    expect(await lost).toBe('lease-lost')
    expect(await codeOf(locks.using('k', () => store.clear()))).toBe('lease-lost')
    const failed = locks.using(
      'k',
      async () => {
        await clock.advance(1_001)
        throw new Error('mine')
      },
      { extend: false },
    )
    await expect(failed).rejects.toThrow('mine')
  })

  it('extends the lease after each third of its duration, and leaves no timer after the release', async () => {
    const { clock, open } = world()
    const [mine, theirs] = [open({ ttlMs: 3_000 }), open()]
    const lease = await mine.acquire('k')
    await clock.advance(60_000)
    expect(lease.held).toBe(true)
    expect(await theirs.tryAcquire('k')).toBeNull()
    expect(await lease.release()).toBe(true)
    expect(await lease.release()).toBe(true)
    expect(clock.timers).toBe(0)
    expect((await theirs.tryAcquire('k'))?.held).toBe(true)
  })

  it('aborts the signal before the engine can expire the lease, if the engine is unavailable', async () => {
    const { clock, open } = world()
    let isUnavailable = false
    const flaky = (engine: LockEngine): LockEngine => ({
      ...engine,
      extend: (...call) => (isUnavailable ? Promise.reject(new HeadraceError('engine-unavailable')) : engine.extend(...call)),
    })
    const [mine, theirs] = [open({ ttlMs: 1_000 }, flaky), open()]
    const lease = await mine.acquire('k')
    await clock.advance(5_000)
    isUnavailable = true
    const order: string[] = []
    const unavailableAt = clock.time
    lease.signal.addEventListener('abort', () => order.push(clock.time < unavailableAt + 1_000 ? 'aborted in time' : 'aborted late'))
    void theirs.acquire('k').then(() => order.push('handed on'))
    await clock.advance(1_100)
    expect(order).toEqual(['aborted in time', 'handed on'])
    expect(lease.held).toBe(false)
    expect(() => lease.assertHeld()).toThrow(/lost/)
    expect(lease.signal.reason).toMatchObject({ code: 'lease-lost' })
    expect(await lease.release()).toBe(false)
  })

  const scenarios: Record<string, (locks: Locks) => Promise<Lease | null>> = {
    'granted at once': (locks) => locks.tryAcquire('k', { extend: false }),
    'waited for': (locks) => locks.acquire('k', { extend: false }),
    extended: async (locks) => {
      const lease = await locks.acquire('k', { extend: false })
      await lease.extend()
      return lease
    },
  }
  it.each(Object.keys(scenarios))(
    'gives up a lease that was %s before the engine expires it, despite late responses and 1 %% clock drift',
    async (scenario) => {
      const clock = new ManualClock()
      const store = new MemoryLockStore({ now: () => clock.time * 1.01, wallUs: () => clock.time * 1_000 })
      const late = async <T>(response: Promise<T>): Promise<T> => {
        await response
        await new Promise<void>((resolve) => {
          clock.set(resolve, 300)
        })
        return response
      }
      const engine = memoryLocks({ store })
      const locks = createLocks(
        { ...engine, acquire: (request) => late(engine.acquire(request)), extend: (...call) => late(engine.extend(...call)) },
        {
          ttlMs: 1_000,
          clock: { now: () => clock.now(), set: (callback, ms) => clock.set(callback, ms + 3), clear: (timer) => clock.clear(timer) },
        },
      )
      const taking = scenarios[scenario]?.(locks)
      await clock.advance(600)
      const lease = await taking
      let stillThere: number | undefined
      lease?.signal.addEventListener('abort', () => {
        stillThere = store.list(1).length
      })
      await clock.advance(1_100)
      expect(stillThere).toBe(1)
    },
  )

  it('keeps the lease if the engine becomes available again in time', async () => {
    const { clock, open } = world()
    let isUnavailable = false
    const flaky = (engine: LockEngine): LockEngine => ({
      ...engine,
      extend: (...call) => (isUnavailable ? Promise.reject(new HeadraceError('engine-timeout')) : engine.extend(...call)),
    })
    const locks = open({ ttlMs: 1_000 }, flaky)
    const lease = await locks.acquire('k')
    isUnavailable = true
    await clock.advance(900)
    isUnavailable = false
    await clock.advance(5_000)
    expect(lease.held).toBe(true)
  })

  it('reports the lock as lost after the process was paused past its lease, even before any timer has run', async () => {
    const { clock, open } = world()
    const locks = open({ ttlMs: 1_000 })
    const lease = await locks.acquire('k')
    clock.stopFor(1_001)
    expect(lease.held).toBe(false)
    expect(() => lease.assertHeld()).toThrow(/may have expired/)
    await expect(lease.extend()).rejects.toThrow(/had expired/)
    expect(lease.signal.aborted).toBe(true)
  })

  it('ignores the wall clock, so changing the wall clock neither ends nor prolongs a lease', async () => {
    const locks = createLocks(memoryLocks({ store: new MemoryLockStore() }))
    const wall = vi.spyOn(Date, 'now')
    try {
      for (const stepMs of [-3_600_000, 3_600_000]) {
        const long = await locks.acquire('long', { ttlMs: 60_000, extend: false })
        const short = await locks.acquire('short', { ttlMs: 50, extend: false })
        const ended = new Promise((resolve) => short.signal.addEventListener('abort', resolve))
        const real = performance.timeOrigin + performance.now()
        wall.mockImplementation(() => real + stepMs)
        await ended
        expect([long.held, short.held]).toEqual([true, false])
        await long.release()
      }
    } finally {
      wall.mockRestore()
    }
  })

  it('holds a lease past its expiry if the lease is timed by a wall clock that is set back (control test)', async () => {
    const { clock, open } = world()
    let setBackMs = 0
    const wallClock: LockClock = {
      now: () => clock.now() - setBackMs,
      set: (callback, ms) => clock.set(callback, ms),
      clear: (timer) => clock.clear(timer),
    }
    const lease = await open({ ttlMs: 1_000, clock: wallClock }).acquire('k', { extend: false })
    setBackMs = 600
    const next = open().acquire('k')
    await clock.advance(1_050)
    const second = await next
    // The lock has two holders at once, which is exactly the failure that the previous tests are designed to detect.
    expect([lease.held, second.held]).toEqual([true, true])
  })

  it('counts the time that the machine was suspended, but ignores adjustments of the wall clock', () => {
    const at = { monotonic: 5, wall: 1_000_000, boot: 70_000 }
    const now = sleepAwareClock(
      () => at.monotonic,
      () => at.wall,
      () => at.boot,
    )
    expect(now()).toBe(5)
    at.wall += 3_600_000
    expect(now()).toBe(5)
    at.wall += 60_000
    at.boot += 60_000
    expect([now(), now()]).toEqual([60_005, 60_005])
    at.wall -= 3_600_000
    expect(now()).toBe(60_005)
  })

  it('assumes the shorter lease if an `extend` call that shortens the lease gets no response', async () => {
    const { clock, open } = world()
    const locks = open({}, (engine) => ({
      ...engine,
      extend: (...args) => engine.extend(...args).then(() => Promise.reject(new HeadraceError('engine-timeout'))),
    }))
    const lease = await locks.acquire('k', { ttlMs: 60_000, extend: false })
    expect(await codeOf(lease.extend(1_000))).toBe('engine-timeout')
    await clock.advance(1_000)
    expect(await open().tryAcquire('k')).not.toBeNull()
    expect([lease.held, lease.signal.aborted]).toEqual([false, true])
  })

  it.each([
    [60_000, 'engine-timeout'],
    [60_000, 'engine-unavailable'],
    [1_000, 'engine-timeout'],
    [1_000, 'engine-unavailable'],
    [1_000, 'internal'],
  ] as const)(
    'assumes that an extension without a response may take effect after a longer one: lease of %i ms, %s',
    async (ttlMs, code) => {
      const { clock, open } = world()
      const late: (() => Promise<unknown>)[] = []
      const locks = open({}, (engine) => ({
        ...engine,
        extend: (...args) => {
          if (args[3] !== 1_000) return engine.extend(...args)
          late.push(() => engine.extend(...args))
          return Promise.reject(new HeadraceError(code))
        },
      }))
      const lease = await locks.acquire('k', { ttlMs, extend: false })
      expect(await codeOf(lease.extend(1_000))).toBe(code)
      await lease.extend(60_000)
      await late[0]?.()
      await clock.advance(1_000)
      expect(await open().tryAcquire('k')).not.toBeNull()
      expect(lease.held).toBe(false)
    },
  )

  it.each(['has failed', 'is in flight'])(
    'assumes that the extension which confirms a grant may take effect after a longer one, if it %s',
    async (fate) => {
      const { clock, open } = world()
      const late: (() => Promise<unknown>)[] = []
      let events!: LockEvents
      const mine = open({ ttlMs: 1_000 }, (engine) => ({
        ...engine,
        listen(listener) {
          events = listener
          engine.listen(listener)
        },
        extend: (...args) => {
          if (args[3] !== 1_000) return engine.extend(...args)
          late.push(() => engine.extend(...args))
          return fate === 'has failed' ? Promise.reject(new HeadraceError('engine-timeout')) : new Promise(() => {})
        },
      }))
      const first = await open().acquire('k')
      const next = mine.acquire('k', { extend: false })
      await clock.advance(500)
      await first.release()
      await settled()
      events.gap()
      const lease = await next
      await lease.extend(60_000)
      await late[0]?.()
      await clock.advance(1_000)
      expect(await open().tryAcquire('k')).not.toBeNull()
      expect(lease.held).toBe(false)
    },
  )

  it("releases an unconfirmed long extension and a waiter's queue entry after an outage longer than `ttlMs`", async () => {
    const { clock, open, store } = world()
    let isUnavailable = false
    const lost = (): Promise<never> => Promise.reject(new HeadraceError('engine-unavailable'))
    const mine = open({ ttlMs: 1_000 }, (engine) => ({
      ...engine,
      extend: (...args) => engine.extend(...args).then(lost),
      release: (...args) => (isUnavailable ? lost() : engine.release(...args)),
    }))
    await open().acquire('theirs')
    const lease = await mine.acquire('mine', { extend: false })
    const stop = new AbortController()
    const waiting = codeOf(mine.acquire('theirs', { waitMs: 60_000, signal: stop.signal }))
    isUnavailable = true
    await codeOf(lease.extend(60_000))
    stop.abort()
    await waiting
    await clock.advance(5_000)
    isUnavailable = false
    await clock.advance(2_000)
    expect(store.list(9)).toMatchObject([{ key: 'theirs', waiting: 0 }])
  })

  it.each([
    [60_000, 1_000],
    [1_000, 60_000],
  ])('assumes the shorter of two overlapping extensions: %i and %i ms', async (...ttls) => {
    const { clock, open } = world()
    const locks = open({}, (engine) => ({
      ...engine,
      // The engine applies the short extension last, and the response to that extension never arrives.
      extend: async (...args) => {
        if (args[3] === 60_000) return engine.extend(...args)
        await settled()
        await engine.extend(...args)
        return new Promise(() => {})
      },
    }))
    const lease = await locks.acquire('k', { ttlMs: 60_000, extend: false })
    for (const ttlMs of ttls) void lease.extend(ttlMs)
    await settled()
    await clock.advance(1_000)
    expect(await open().tryAcquire('k')).not.toBeNull()
    expect([lease.held, lease.signal.aborted]).toEqual([false, true])
  })

  it('trusts a long extension after the engine has refused a shorter one', async () => {
    const { clock, open } = world()
    const locks = open({}, (engine) => ({
      ...engine,
      extend: (...args) => (args[3] === 2_000 ? Promise.reject(new HeadraceError('sql-busy')) : engine.extend(...args)),
    }))
    const lease = await locks.acquire('k', { ttlMs: 2_000, extend: false })
    expect(await codeOf(lease.extend())).toBe('sql-busy')
    await lease.extend(60_000)
    await clock.advance(50_000)
    expect(lease.held).toBe(true)
  })

  it('keeps holding a long lease after `extend` has shortened it', async () => {
    const { clock, open } = world()
    const lease = await open().acquire('k', { ttlMs: 600_000, extend: false })
    await lease.extend(5_000)
    await clock.advance(4_900)
    expect(lease.held).toBe(true)
  })

  it('rejects `extend` if the lease was lost before the response arrived', async () => {
    const { clock, open } = world()
    const mayReply = Promise.withResolvers<void>()
    const locks = open({}, (engine) => ({
      ...engine,
      extend: (...args) => engine.extend(...args).then((result) => mayReply.promise.then(() => result)),
    }))
    const lease = await locks.acquire('k', { ttlMs: 1_000, extend: false })
    const extended = codeOf(lease.extend())
    await clock.advance(1_000)
    mayReply.resolve()
    expect(await extended).toBe('lease-lost')
  })

  it('notifies the holder immediately when an operator breaks the lock, and grants the lock to the next waiter', async () => {
    const { open } = world()
    const [mine, theirs] = [open(), open()]
    const lease = await mine.acquire('k')
    const next = theirs.acquire('k')
    await settled()
    expect(await theirs.break('k')).toBe(1)
    expect((await next).token).toBeGreaterThan(lease.token)
    await settled()
    expect(lease.held).toBe(false)
    expect(lease.signal.reason).toMatchObject({ message: expect.stringContaining('an operator broke it') })
  })
})

describe('waiting for a lock', () => {
  it('times a notified lease from its earliest possible start, and extends it before use if half may have elapsed', async () => {
    const { clock, open } = world()
    const calls: string[] = []
    const late: (() => void)[] = []
    const slowPushes = (engine: LockEngine): LockEngine => ({
      ...engine,
      listen: (events: LockEvents) => engine.listen({ ...events, granted: (id, token) => late.push(() => events.granted(id, token)) }),
      extend: (...call) => {
        calls.push('extend')
        return engine.extend(...call)
      },
    })
    const [mine, theirs] = [open({ ttlMs: 1_000, waitMs: 60_000 }, slowPushes), open({ ttlMs: 30_000 })]
    const held = await theirs.acquire('k')
    const next = mine.acquire('k')
    await clock.advance(10)
    await held.release()
    await settled()
    // The grant notification is delayed by 600 ms, and the lease lasts 1000 ms.
    clock.stopFor(600)
    for (const deliver of late.splice(0)) deliver()
    const lease = await next
    expect(calls).toEqual(['extend'])
    expect(lease.remainingMs).toBeGreaterThan(900)
    await lease.release()
    // A grant notification that arrives promptly needs no extra `extend` call.
    const again = await theirs.acquire('k')
    const prompt = mine.acquire('k')
    await settled()
    await again.release()
    await settled()
    for (const deliver of late.splice(0)) deliver()
    await prompt
    expect(calls).toEqual(['extend'])
  })

  it('repeats the request if the grant notification arrives after the lease has expired, and ignores stale grants', async () => {
    const { clock, open } = world()
    const late: (() => void)[] = []
    const slowPushes = (engine: LockEngine): LockEngine => ({
      ...engine,
      listen: (events: LockEvents) => engine.listen({ ...events, granted: (id, token) => late.push(() => events.granted(id, token)) }),
    })
    const [mine, theirs] = [open({ ttlMs: 1_000, waitMs: 60_000 }, slowPushes), open({ ttlMs: 30_000 })]
    const held = await theirs.acquire('k')
    const next = mine.acquire('k')
    let done = false
    void next.then(() => {
      done = true
    })
    await settled()
    await held.release()
    await settled()
    // The waiter's lease is granted and expires before the waiter is notified. Another client then acquires the lock.
    clock.stopFor(1_500)
    const other = await theirs.acquire('k')
    for (const deliver of late) deliver()
    await settled()
    expect(done).toBe(false)
    // The waiter is queued again, and the stale grant notification is delivered a second time.
    for (const deliver of late) deliver()
    await settled()
    expect(done).toBe(false)
    late.length = 0
    await other.release()
    await settled()
    for (const deliver of late.splice(0)) deliver()
    expect((await next).token).toBeGreaterThan(other.token)
  })

  it('accepts a grant that arrived while the process was paused, even if the wait has timed out since', async () => {
    const push = await bufferedResponse()
    const engine = memoryLocks()
    const pushed = (events: LockEvents): void =>
      engine.listen({
        ...events,
        granted(id, token) {
          void push.read().then(() => events.granted(id, token))
          push.send()
          blockEventLoop(200)
        },
      })
    const locks = createLocks({ ...engine, listen: pushed })
    const held = await locks.acquire('k')
    const next = locks.acquire('k', { waitMs: 100 })
    await settled()
    await held.release()
    expect((await next).held).toBe(true)
    push.close()
    await locks.close()
  })

  it("immediately requests a lock whose dead holder's lease expired while the process was paused", async () => {
    useSteppedClock()
    const engine = memoryLocks()
    const dead = { key: 'k', id: 'dead', permits: readWriteLimit, limit: readWriteLimit, ttlMs: 300, waitMs: 0, tokenFloor: 0 }
    expect((await engine.acquire(dead)).state).toBe('granted')
    const locks = createLocks(engine)
    const next = locks.acquire('k', { waitMs: 60_000 })
    await settled()
    freezeFor(1_000)
    const later = new Promise((resolve) => setTimeout(resolve, 150, 'not yet'))
    expect(await Promise.race([next.then(({ held }) => held), later])).toBe(true)
    await locks.close()
  })

  it('acquires the lock in time if it has passed to a holder with a shorter lease, and that holder has crashed', async () => {
    const { clock, open } = world()
    const first = await open().acquire('k', { ttlMs: 60_000 })
    const crashing = open({}, (engine) => ({ ...engine, release: () => new Promise(() => {}) }))
    void crashing.acquire('k', { ttlMs: 300, waitMs: 60_000, extend: false })
    await settled()
    const waiting = open().acquire('k', { ttlMs: 60_000, waitMs: 4_000 })
    await settled()
    await first.release()
    await clock.advance(4_000)
    expect((await waiting).held).toBe(true)
  })

  it('discovers a grant within one lease duration if its notification is lost', async () => {
    const { clock, open } = world()
    const deaf = (engine: LockEngine): LockEngine => ({ ...engine, listen: (events) => engine.listen({ ...events, granted: () => {} }) })
    const [mine, theirs] = [open({ ttlMs: 1_000, waitMs: 60_000 }, deaf), open({ ttlMs: 1_000 })]
    const held = await theirs.acquire('k')
    const waiting = [mine.acquire('k'), mine.acquire('k'), mine.acquire('k')]
    const got: number[] = []
    for (const each of waiting) {
      void each.then((lease) => {
        got.push(lease.token)
        return lease.release()
      })
    }
    await settled()
    await held.release()
    await clock.advance(4_000)
    expect(got).toHaveLength(3)
  })

  it('serves all waiters after the engine loses all its data', async () => {
    const { clock, store, open } = world()
    const locks = open({ ttlMs: 1_000, waitMs: 60_000 })
    const lease = await locks.acquire('k')
    const waiting = [1, 2, 3].map(() => locks.acquire('k'))
    await settled()
    store.clear()
    await clock.advance(500)
    expect(lease.held).toBe(false)
    const tokens: number[] = []
    for (const each of waiting) {
      void each.then((next) => {
        tokens.push(next.token)
        return next.release()
      })
    }
    await clock.advance(5_000)
    expect(tokens).toHaveLength(3)
    expect([lease.token, ...tokens]).toEqual([lease.token, ...tokens].sort((a, b) => a - b))
    expect(new Set([lease.token, ...tokens]).size).toBe(4)
  })

  it('gives this process increasing tokens even if the engine loses its data and its clock is set back', async () => {
    const { clock, store } = world()
    let backUs = 0
    const lost = new MemoryLockStore({ now: () => clock.time, wallUs: () => clock.time * 1_000 - backUs })
    const locks = createLocks(memoryLocks({ store: lost }), { clock })
    const first = await locks.acquire('k')
    await first.release()
    lost.clear()
    store.clear()
    backUs = 500_000
    expect((await locks.acquire('k')).token).toBeGreaterThan(first.token)
    const floor = first.token + 1_000_000_000
    expect((await locks.acquire('other', { tokenFloor: floor })).token).toBeGreaterThan(floor)
  })

  it("retries while the engine is briefly unavailable, and throws the engine's error if the outage lasts", async () => {
    const { clock, open } = world()
    let isUnavailable = true
    const flaky = (engine: LockEngine): LockEngine => ({
      ...engine,
      acquire: (request) => (isUnavailable ? Promise.reject(new HeadraceError('engine-unavailable')) : engine.acquire(request)),
    })
    const locks = open({ waitMs: 2_000 }, flaky)
    const rode = locks.acquire('k')
    await clock.advance(1_000)
    isUnavailable = false
    await clock.advance(600)
    expect((await rode).held).toBe(true)
    isUnavailable = true
    const failed = codeOf(locks.acquire('other'))
    await clock.advance(2_100)
    expect(await failed).toBe('engine-unavailable')
    expect(await codeOf(locks.tryAcquire('other'))).toBe('engine-unavailable')
    expect(locks.counts.waiting).toBe(0)
  })

  it('continues to serve the other waiters if the waiter that polls for all of them aborts', async () => {
    const { clock, store, open } = world()
    const far = (engine: LockEngine): LockEngine => ({
      ...engine,
      async acquire(request) {
        const result = await engine.acquire(request)
        await new Promise<void>((resolve) => {
          clock.set(resolve, 20)
        })
        return result
      },
    })
    // This lease belongs to a crashed process, so it is never extended or released.
    const dead = { key: 'k', id: 'dead/1', permits: readWriteLimit, limit: readWriteLimit, ttlMs: 1_500, waitMs: 0, tokenFloor: 0 }
    await memoryLocks({ store }).acquire(dead)
    const locks = open({ ttlMs: 300, waitMs: 5_000 }, far)
    const leaves = new AbortController()
    const first = codeOf(locks.acquire('k', { signal: leaves.signal }))
    const second = locks.acquire('k')
    let got = false
    void second.then(() => {
      got = true
    })
    // The first waiter repeats its request after two thirds of its lease. Its caller aborts while that request is in flight.
    await clock.advance(20 + 200 + 12 + 10)
    leaves.abort(new Error('gone'))
    expect(await first).toBe('Error: gone')
    await clock.advance(1_500)
    expect(got).toBe(true)
  })

  it('releases a lock that the engine grants after the caller has given up', async () => {
    const { clock, open } = world()
    /** Wraps an engine so that `acquire` fails with a timeout, but still takes effect much later. */
    const slow = (engine: LockEngine): LockEngine => ({
      ...engine,
      acquire: async (request) => {
        clock.set(() => void engine.acquire(request), 1_500)
        throw new HeadraceError('engine-timeout')
      },
    })
    const [late, other] = [open({ ttlMs: 60_000 }, slow), open()]
    for (const waitMs of [0, 100]) {
      const failed = codeOf(late.acquire('k', { waitMs }))
      await clock.advance(200)
      expect(await failed).toBe('engine-timeout')
      await clock.advance(1_500)
      await clock.advance(1_000)
      const lease = await other.tryAcquire('k')
      expect(lease, `waitMs ${waitMs}`).not.toBe(null)
      await lease?.release()
    }
    // The retries of the release must stop eventually.
    await clock.advance(100_000)
    expect(clock.timers).toBe(0)
  })

  it("releases a lock that a delayed first request acquires after the retry has finished, whatever the retry's result", async () => {
    const refusals = { 'lock-limit-differs': { state: 'limit-differs', limit: 3 }, 'lock-queue-full': { state: 'full' } } as const
    for (const end of ['released', 'broken', 'lock-limit-differs', 'lock-queue-full'] as const) {
      const { clock, open } = world()
      let requestCount = 0
      const slow = (engine: LockEngine): LockEngine => ({
        ...engine,
        acquire: async (request) => {
          requestCount += 1
          if (requestCount > 1) return end in refusals ? refusals[end as keyof typeof refusals] : engine.acquire(request)
          clock.set(() => void engine.acquire(request), 1_500)
          throw new HeadraceError('engine-timeout')
        },
      })
      const [late, other] = [open({ ttlMs: 60_000, waitMs: 1_000 }, slow), open()]
      const first = late.acquire('k')
      const code = codeOf(first)
      await clock.advance(100)
      if (end in refusals) expect(await code).toBe(end)
      if (end === 'released') expect(await (await first).release()).toBe(true)
      if (end === 'broken') expect(await other.break('k')).toBe(1)
      await clock.advance(2_500)
      expect(await other.tryAcquire('k'), end).not.toBe(null)
    }
  })

  it('releases a lock that a repeated request acquires after the lease was released, but not a lease still held', async () => {
    for (const releaseFirst of [true, false]) {
      const { clock, open } = world()
      const held: (() => void)[] = []
      let requestCount = 0
      /** Wraps an engine so that the waiter's second request stays in flight until the test lets it through. */
      const slow = (engine: LockEngine): LockEngine => ({
        ...engine,
        acquire: async (request) => {
          requestCount += 1
          if (requestCount === 2) await new Promise<void>((resolve) => held.push(resolve))
          return engine.acquire(request)
        },
      })
      const [mine, theirs] = [open({ ttlMs: 10_000, waitMs: 60_000 }, slow), open({ ttlMs: 1_000 })]
      const first = await theirs.acquire('k')
      const next = mine.acquire('k')
      await clock.advance(1_100)
      expect(held).toHaveLength(1)
      await first.release()
      const lease = await next
      if (releaseFirst) await lease.release()
      for (const arrive of held) arrive()
      await settled()
      expect((await theirs.tryAcquire('k')) !== null).toBe(releaseFirst)
      expect(lease.held).toBe(!releaseFirst)
    }
  })

  it('repeats the request if the engine reports lost notifications while the response is in flight', async () => {
    const { store, open } = world()
    const mayReply = Promise.withResolvers<void>()
    let events: LockEvents | undefined
    const locks = open({}, (engine) => ({
      ...engine,
      listen: (listener) => {
        events = listener
        engine.listen(listener)
      },
      acquire: (request) => engine.acquire(request).then((result) => mayReply.promise.then(() => result)),
    }))
    await open().acquire('k')
    const waiting = locks.acquire('k')
    await settled()
    store.clear()
    events?.gap()
    mayReply.resolve()
    await new Promise(setImmediate)
    expect(locks.counts).toEqual({ held: 1, waiting: 0 })
    await waiting
  })

  it('limits the number of waiters in this process', async () => {
    const { open } = world()
    const locks = open({ waitersMax: 2 })
    const held = await locks.acquire('k')
    const [a, b] = [locks.acquire('k'), locks.acquire('k')]
    expect(await codeOf(locks.acquire('k'))).toBe('lock-queue-full')
    await held.release()
    await (await a).release()
    await (await b).release()
  })

  it('says in the timeout error that this same process holds the lock', async () => {
    const { clock, open } = world()
    const locks = open({ waitMs: 1_000 })
    await locks.acquire('k')
    const second = locks.acquire('k').catch((error: Error) => error.message)
    await clock.advance(1_001)
    expect(await second).toContain('A lease of this process holds it')
    await expect(locks.acquire('k', { waitMs: 0 })).rejects.toThrow(/waitMs is 0/)
  })

  it('leaves no lock held by a request that is in flight when `close()` is called', async () => {
    const { clock, open } = world()
    const far = (engine: LockEngine): LockEngine => {
      let closed = false
      return {
        ...engine,
        async acquire(request) {
          const result = await engine.acquire(request)
          await new Promise<void>((resolve) => {
            clock.set(resolve, 20)
          })
          return result
        },
        release: (key, id) => (closed ? Promise.reject(new HeadraceError('engine-unavailable')) : engine.release(key, id)),
        async close() {
          closed = true
          await engine.close()
        },
      }
    }
    const [locks, other] = [open({}, far), open()]
    const codes = Promise.all([codeOf(locks.acquire('waits', { waitMs: 1_000 })), codeOf(locks.acquire('tries', { waitMs: 0 }))])
    await settled()
    const closing = locks.close()
    await clock.advance(100)
    await closing
    expect(await codes).toEqual(['lock-closed', 'lock-closed'])
    expect(await other.tryAcquire('waits')).not.toBe(null)
    expect(await other.tryAcquire('tries')).not.toBe(null)
  })

  it('acquires none of several keys if any one of them is busy', async () => {
    const { clock, open } = world()
    const [mine, theirs] = [open(), open()]
    const keys = ['a', 'b', 'c']
    for (const busy of keys) {
      const held = await theirs.acquire(busy)
      const others = keys.filter((key) => key !== busy)
      expect(await mine.tryAcquire(keys)).toBeNull()
      expect(await (await theirs.tryAcquire(others))?.release(), `'${busy}' was busy`).toBe(true)
      const code = codeOf(mine.acquire(keys, { waitMs: 100 }))
      await clock.advance(101)
      expect(await code).toBe('lock-timeout')
      expect(await (await theirs.tryAcquire(others))?.release(), `'${busy}' was busy`).toBe(true)
      await held.release()
    }
  })

  it('acquires no further key of a multi-key request after `close()`', async () => {
    for (let turn = 0; turn < 40; turn++) {
      const { store, open } = world()
      let closed = false
      const locks = open({}, (engine) => ({
        ...engine,
        acquire: (request) => settled().then(() => engine.acquire(request)),
        release: async (key, id) => (closed ? Promise.reject(new HeadraceError('engine-unavailable')) : engine.release(key, id)),
        async close() {
          closed = true
        },
      }))
      const code = codeOf(locks.acquire(['a', 'b']))
      for (let passed = 0; passed < turn; passed++) await Promise.resolve()
      await locks.close()
      expect(await code).toBe('lock-closed')
      expect(store.list(10), `closed in turn ${turn}`).toEqual([])
    }
  })

  it('rejects all waiters and releases all held locks on `close()`', async () => {
    const { store, open } = world()
    const locks = open()
    await locks.acquire('k')
    const waiting = codeOf(locks.acquire('k'))
    await settled()
    await locks.close()
    await locks.close()
    expect(await waiting).toBe('lock-closed')
    expect(await codeOf(locks.acquire('k'))).toBe('lock-closed')
    expect(store.list(10)).toEqual([])
  })
})

describe('closing', () => {
  it('aborts the signal of a lease before the next holder can acquire the key', async () => {
    const { open } = world()
    let signal: AbortSignal | undefined
    let abortedBefore = false
    const locks = open({}, (engine) => ({
      ...engine,
      release: (key, id) => {
        abortedBefore = signal?.aborted === true
        return engine.release(key, id)
      },
    }))
    signal = (await locks.acquire('k')).signal
    await locks.close()
    expect([abortedBefore, signal.reason?.code]).toEqual([true, 'lease-lost'])
  })

  it('waits for a release that is in flight, in every call of `close()`', async () => {
    const arrives = Promise.withResolvers<void>()
    const locks = world().open({}, (engine) => ({ ...engine, release: (key, id) => arrives.promise.then(() => engine.release(key, id)) }))
    const released = (await locks.acquire('k')).release()
    let closed = 0
    const closes = [locks.close(), locks.close()].map((each) => each.then(() => closed++))
    await new Promise(setImmediate)
    expect(closed).toBe(0)
    arrives.resolve()
    await Promise.all([released, ...closes])
  })

  it('stops retrying the releases that the engine has not confirmed', async () => {
    const { clock, open } = world()
    const rejectUnavailable = () => Promise.reject(new HeadraceError('engine-unavailable'))
    const locks = open({}, (engine) => ({
      ...engine,
      release: rejectUnavailable,
      acquire: (request) => (request.key === 'k' ? engine.acquire(request) : rejectUnavailable()),
    }))
    await locks.acquire('k')
    await codeOf(locks.tryAcquire('other'))
    await locks.close()
    await clock.advance(1_000)
    expect(clock.timers).toBe(0)
  })
})

describe('acquiring a key that the caller already holds', () => {
  it('is refused with a clear error inside `using()`, including in nested calls', async () => {
    const locks = createLocks(memoryLocks())
    const inner = (): Promise<unknown> => locks.acquire(['other', 'k'])
    await locks.using('k', async () => {
      expect(await codeOf(locks.acquire('k'))).toBe('lock-reentered')
      expect(await codeOf(locks.using('k', () => 1))).toBe('lock-reentered')
      expect(await codeOf(Promise.resolve().then(inner))).toBe('lock-reentered')
      await (await locks.acquire('other')).release()
    })
    await (await locks.acquire('k')).release()
  })

  it('returns the existing lease if `reentrant` is set, and releases that lease only once', async () => {
    const locks = createLocks(memoryLocks())
    await locks.using(['a', 'b'], async (outer) => {
      await locks.using(
        'a',
        async (inner) => {
          expect(inner.token).toBe(outer.tokens.get('a'))
          expect(inner.signal).toBe(outer.signal)
        },
        { reentrant: true },
      )
      expect(outer.held).toBe(true)
      const nested = await locks.acquire('b', { reentrant: true })
      expect(await nested.release()).toBe(true)
      expect(nested.held).toBe(false)
      expect(await codeOf(locks.acquire(['b', 'c'], { reentrant: true }))).toBe('lock-reentered')
    })
    expect(locks.counts.held).toBe(0)
  })

  it('reports a lost lease to a nested callback that outlives the outer lease', async () => {
    const locks = createLocks(memoryLocks())
    const work = Promise.withResolvers<void>()
    let inner: Promise<unknown> = work.promise
    await locks.using('k', async () => {
      inner = codeOf(locks.using('k', () => work.promise, { reentrant: true }))
      await settled()
    })
    work.resolve()
    expect(await inner).toBe('lease-lost')
  })

  it('never upgrades a shared lock to an exclusive lock', async () => {
    const locks = createLocks(memoryLocks())
    await locks.using(
      'k',
      async () => {
        expect(await codeOf(locks.acquire('k', { reentrant: true }))).toBe('lock-reentered')
        await (await locks.acquire('k', { mode: 'shared', reentrant: true })).release()
      },
      { mode: 'shared' },
    )
  })

  it('is not treated as reentry after the lease has ended, or on a different `Locks` object', async () => {
    const locks = createLocks(memoryLocks())
    const others = createLocks(memoryLocks())
    let later!: () => Promise<string>
    await locks.using('k', async () => {
      later = () => codeOf(locks.acquire('k').then((lease) => lease.release()))
      await (await others.acquire('k')).release()
      setImmediate(() => {})
    })
    expect(await later()).toBe('it succeeded')
  })

  it('does not retain the leases of earlier iterations when each iteration of a job schedules the next', async () => {
    const locks = createLocks(memoryLocks())
    const turn = (left: number, first?: Lease): Promise<number> =>
      new Promise((resolve) => {
        void locks.using('k', async (lease) => {
          if (left > 0) return void setImmediate(() => resolve(turn(left - 1, first ?? lease)))
          const heldGetter = vi.spyOn(first as Lease, 'held', 'get')
          await locks.using('other', () => {})
          resolve(heldGetter.mock.calls.length)
        })
      })
    expect(await turn(3)).toBe(0)
  })
})

describe('lock diagnostics', () => {
  it('publishes events for waits, grants, refusals, releases and losses, with gauges', async () => {
    const { clock, open } = world()
    // The counts cover every Locks object of the process whose engine has this name.
    const locks = open({ ttlMs: 1_000 }, (engine) => ({ ...engine, engine: 'observed' }))
    const events: DiagnosticEvents['headrace:lock'][] = []
    const stop = listen('headrace:lock', (event) => events.push(event))
    const first = await locks.acquire('k')
    const second = locks.acquire('k')
    await clock.advance(20)
    expect(locks.counts).toEqual({ held: 1, waiting: 1 })
    await first.release()
    await (await second).release()
    await locks.tryAcquire('k', { extend: false })
    await clock.advance(2_000)
    await locks.tryAcquire('k')
    await locks.tryAcquire('k')
    stop()
    expect(events.map((event) => event.event)).toEqual([
      'granted',
      'waiting',
      'released',
      'granted',
      'released',
      'granted',
      'lost',
      'granted',
      'refused',
    ])
    expect(events[1]).toEqual({ engine: 'observed', event: 'waiting', key: 'k', waitMs: 0, heldMs: 0, held: 1, waiting: 1 })
    expect(events[2]).toMatchObject({ heldMs: 20, held: 0 })
    expect(events[3]).toMatchObject({ waitMs: 20, held: 1, waiting: 0 })
  })

  it('lists locks with their kind and their holders', async () => {
    const locks = createLocks(memoryLocks())
    await locks.acquire('a')
    await locks.acquire('b', { mode: 'shared' })
    await locks.semaphore('c', 5).acquire({ permits: 2 })
    void locks.acquire('a').catch(() => {})
    await settled()
    const listed = await locks.list()
    expect(listed.map(({ key, kind, limit, waiting }) => ({ key, kind, limit, waiting }))).toEqual([
      { key: 'a', kind: 'exclusive', limit: null, waiting: 1 },
      { key: 'b', kind: 'shared', limit: null, waiting: 0 },
      { key: 'c', kind: 'semaphore', limit: 5, waiting: 0 },
    ])
    expect(listed[0]?.holders[0]?.owner).toMatch(new RegExp(`:${process.pid}$`))
    expect(listed.map((lock) => lock.holders[0]?.permits)).toEqual([1, 1, 2])
    await locks.close()
  })
})
