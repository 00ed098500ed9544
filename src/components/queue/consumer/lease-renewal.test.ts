import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { type QueueLease, sharedPartition } from '../contract.ts'
import { type LeaseRenewal, startLeaseRenewal } from './lease-renewal.ts'

const ttlMs = 300

describe('lease renewal', () => {
  let now: number
  let events: string[]
  let renewal: LeaseRenewal
  let extend: () => Promise<boolean>
  let record: () => Promise<boolean>

  const keep = (partition: number): void => {
    const lease = { partition, extend: () => extend(), record: () => record() } as unknown as QueueLease
    const recordEvent = (what: string) => () => void events.push(what)
    renewal = startLeaseRenewal(lease, ttlMs, recordEvent('lost'), recordEvent('held'))
  }
  /** Advances the clock by `ms`, and fires the next renewal timer. */
  const tickAfter = async (ms: number): Promise<void> => {
    now += ms
    vi.advanceTimersToNextTimer()
    await new Promise(setImmediate)
  }

  beforeEach(() => {
    now = 1_000
    events = []
    extend = async () => true
    record = extend
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
    vi.spyOn(performance, 'now').mockImplementation(() => now)
    vi.spyOn(Date, 'now').mockImplementation(() => now)
  })
  afterEach(() => {
    renewal.stop()
    vi.useRealTimers()
    vi.restoreAllMocks()
  })

  it('withholds ordered messages until the engine confirms a new lease, because the grant may have arrived late', async () => {
    let resolveExtend = (_: boolean): void => {}
    extend = () =>
      new Promise((resolve) => {
        resolveExtend = resolve
      })
    record = async () => true
    keep(0)
    expect(renewal.isConfirmedHeld).toBe(false)
    await new Promise(setImmediate)
    resolveExtend(true)
    await new Promise(setImmediate)
    expect(events).toEqual(['held'])
    expect(renewal.isConfirmedHeld).toBe(true)
  })

  it('retries soon if the engine fails to confirm the lease, because messages wait for the confirmation', async () => {
    let calls = 0
    extend = async () => {
      calls += 1
      if (calls === 1) throw new HeadraceError('engine-timeout', 'The server did not answer.')
      return true
    }
    keep(0)
    // Each poll also advances the fake timers.
    await expect.poll(() => events[0]).toBe('held')
    expect(renewal.isConfirmedHeld).toBe(true)
  })

  it('gives the engine time to respond after a process pause that ends just before a renewal', async () => {
    keep(0)
    await new Promise(setImmediate)
    extend = () => new Promise(() => {})
    await tickAfter(993)
    await tickAfter(7)
    expect(events).not.toContain('lost')
    await tickAfter(100)
    expect(events).toContain('lost')
  })

  for (const [held, expected] of [
    [true, 'held'],
    [false, 'lost'],
  ] as const) {
    it(`withholds ordered messages after a process pause until the engine reports the lease as ${expected}`, async () => {
      keep(0)
      await tickAfter(100)
      expect(renewal.isConfirmedHeld).toBe(true)
      let resolveExtend = (_: boolean): void => {}
      extend = () =>
        new Promise((resolve) => {
          resolveExtend = resolve
        })
      events = []
      await tickAfter(100 * ttlMs)
      expect(events).toEqual([])
      expect(renewal.isConfirmedHeld).toBe(false)
      resolveExtend(held)
      await new Promise(setImmediate)
      expect(events).toEqual([expected])
      expect(renewal.isConfirmedHeld).toBe(held)
    })
  }

  it('withholds ordered messages until the engine responds if the wall clock shows that the machine was suspended', async () => {
    keep(0)
    await tickAfter(100)
    vi.spyOn(Date, 'now').mockReturnValue(Date.now() + 3_600_000)
    events = []
    expect(renewal.isConfirmedHeld).toBe(false)
    await new Promise(setImmediate)
    expect(events).toEqual(['held'])
    expect(renewal.isConfirmedHeld).toBe(true)
  })

  it('renews leases at the same moments, even if they were acquired at different times', async () => {
    const extendedAt: number[] = []
    extend = async () => extendedAt.push(now) > 0
    const pass = (ms: number): void => {
      for (const end = now + ms; now < end; vi.advanceTimersByTime(1)) now += 1
    }
    keep(sharedPartition)
    const first = renewal
    pass(40)
    keep(sharedPartition)
    pass(200)
    first.stop()
    expect(extendedAt).toEqual([1_100, 1_100, 1_200, 1_200])
  })

  it('stops once the lease is lost, so that another consumer can get the partition', async () => {
    keep(sharedPartition)
    extend = async () => false
    await tickAfter(100)
    expect(events).toEqual(['lost'])
    expect(vi.getTimerCount()).toBe(0)
  })

  it('loses the lease after a process pause if a write under the lease fails, even though extend() succeeds', async () => {
    keep(0)
    await tickAfter(100)
    events = []
    record = () => Promise.reject(new HeadraceError('lease-lost'))
    await tickAfter(100 * ttlMs)
    expect(events).toEqual(['lost'])
  })

  it.each([0, 1, 50, 99])(
    'loses the lease at its expiry, not at the next renewal, if it was acquired %i ms after a renewal tick',
    async (offsetMs) => {
      now += offsetMs
      const endsAt = now + ttlMs
      keep(0)
      await new Promise(setImmediate)
      extend = () => new Promise(() => {})
      for (; !events.includes('lost') && now < endsAt + ttlMs; vi.advanceTimersByTime(1)) now += 1
      expect(now - endsAt).toBe(1)
    },
  )

  it('gives the engine time to respond after a process pause that begins just before the lease expires', async () => {
    now += 50
    keep(0)
    await new Promise(setImmediate)
    extend = () => new Promise(() => {})
    for (const ms of [50, 100, 100]) await tickAfter(ms)
    await tickAfter(1_000)
    expect(events).not.toContain('lost')
  })

  it('loses an ordered lease after a whole TTL without a response, but a shared lease only if the engine says so', async () => {
    for (const partition of [0, sharedPartition]) {
      keep(partition)
      extend = () => Promise.reject(new HeadraceError('engine-unavailable'))
      for (let tick = 0; tick < 3; tick++) await tickAfter(100)
      expect(events).toEqual([])
      await tickAfter(100)
      expect(events).toEqual(partition === 0 ? ['lost'] : [])
      renewal.stop()
      events = []
    }
    keep(sharedPartition)
    extend = () => Promise.reject(new HeadraceError('lease-lost'))
    await tickAfter(100)
    expect(events).toEqual(['lost'])
  })
})
