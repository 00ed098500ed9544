import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type QueueLease, sharedPartition } from '../contract.ts'
import { type KeptLease, keepLease } from './lease-renewal.ts'

const ttlMs = 300

describe('a lease that is kept', () => {
  let now: number
  let told: string[]
  let kept: KeptLease
  let answer: () => Promise<boolean>
  let record: () => Promise<boolean>

  const keep = (partition: number): void => {
    const lease = { partition, extend: () => answer(), record: () => record() } as unknown as QueueLease
    const tell = (what: string) => () => void told.push(what)
    kept = keepLease(lease, ttlMs, tell('lost'), tell('held'))
  }
  /** Lets the lease be extended after so long. */
  const beatAfter = async (ms: number): Promise<void> => {
    now += ms
    vi.advanceTimersToNextTimer()
    await new Promise(setImmediate)
  }

  beforeEach(() => {
    now = 1_000
    told = []
    answer = async () => true
    record = answer
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
    vi.spyOn(performance, 'now').mockImplementation(() => now)
    vi.spyOn(Date, 'now').mockImplementation(() => now)
  })
  afterEach(() => {
    kept.stop()
    vi.useRealTimers()
    vi.restoreAllMocks()
  })

  it('gives out nothing in order before the engine has said again that it is held: it may have come late', async () => {
    let say = (_: boolean): void => {}
    answer = () =>
      new Promise((resolve) => {
        say = resolve
      })
    record = async () => true
    keep(0)
    expect(kept.isSure).toBe(false)
    await new Promise(setImmediate)
    say(true)
    await new Promise(setImmediate)
    expect(told).toEqual(['held'])
    expect(kept.isSure).toBe(true)
  })

  it('asks again soon when the engine could not answer: messages wait for it', async () => {
    let calls = 0
    answer = async () => {
      calls += 1
      if (calls === 1) throw new HeadraceError('engine-timeout', 'The server did not answer.')
      return true
    }
    keep(0)
    // Each look lets the timers go on, too.
    await expect.poll(() => told[0]).toBe('held')
    expect(kept.isSure).toBe(true)
  })

  it('leaves the engine time to answer after a pause of the process that ends just before a beat', async () => {
    keep(0)
    await new Promise(setImmediate)
    answer = () => new Promise(() => {})
    await beatAfter(993)
    await beatAfter(7)
    expect(told).not.toContain('lost')
    await beatAfter(100)
    expect(told).toContain('lost')
  })

  for (const [held, expected] of [
    [true, 'held'],
    [false, 'lost'],
  ] as const) {
    it(`is ${expected} after a pause of the process when the engine says so, and gives out nothing in order before`, async () => {
      keep(0)
      await beatAfter(100)
      expect(kept.isSure).toBe(true)
      let say = (_: boolean): void => {}
      answer = () =>
        new Promise((resolve) => {
          say = resolve
        })
      told = []
      await beatAfter(100 * ttlMs)
      expect(told).toEqual([])
      expect(kept.isSure).toBe(false)
      say(held)
      await new Promise(setImmediate)
      expect(told).toEqual([expected])
      expect(kept.isSure).toBe(held)
    })
  }

  it('gives out nothing in order after the machine slept, which only the wall clock shows, until the engine has answered', async () => {
    keep(0)
    await beatAfter(100)
    vi.spyOn(Date, 'now').mockReturnValue(Date.now() + 3_600_000)
    told = []
    expect(kept.isSure).toBe(false)
    await new Promise(setImmediate)
    expect(told).toEqual(['held'])
    expect(kept.isSure).toBe(true)
  })

  it('is extended at the same moments as a lease that came later', async () => {
    const extendedAt: number[] = []
    answer = async () => extendedAt.push(now) > 0
    const pass = (ms: number): void => {
      for (const end = now + ms; now < end; vi.advanceTimersByTime(1)) now += 1
    }
    keep(sharedPartition)
    const first = kept
    pass(40)
    keep(sharedPartition)
    pass(200)
    first.stop()
    expect(extendedAt).toEqual([1_100, 1_100, 1_200, 1_200])
  })

  it('is not extended once it is lost: others must get the partition', async () => {
    keep(sharedPartition)
    answer = async () => false
    await beatAfter(100)
    expect(told).toEqual(['lost'])
    expect(vi.getTimerCount()).toBe(0)
  })

  it('is lost after a pause of the process when the engine keeps no record for it, whatever is said without asking', async () => {
    keep(0)
    await beatAfter(100)
    told = []
    record = () => Promise.reject(new HeadraceError('lease-lost'))
    await beatAfter(100 * ttlMs)
    expect(told).toEqual(['lost'])
  })

  it.each([0, 1, 50, 99])('is lost when it ends and not at the next beat, if it came %i ms after a beat', async (offsetMs) => {
    now += offsetMs
    const endsAt = now + ttlMs
    keep(0)
    await new Promise(setImmediate)
    answer = () => new Promise(() => {})
    for (; !told.includes('lost') && now < endsAt + ttlMs; vi.advanceTimersByTime(1)) now += 1
    expect(now - endsAt).toBe(1)
  })

  it('leaves the engine time to answer after a pause of the process that begins just before the lease ends', async () => {
    now += 50
    keep(0)
    await new Promise(setImmediate)
    answer = () => new Promise(() => {})
    for (const ms of [50, 100, 100]) await beatAfter(ms)
    await beatAfter(1_000)
    expect(told).not.toContain('lost')
  })

  it('is lost when the engine has not answered for as long as it lasts; without an order only when the engine says so', async () => {
    for (const partition of [0, sharedPartition]) {
      keep(partition)
      answer = () => Promise.reject(new HeadraceError('engine-unavailable'))
      for (let beat = 0; beat < 3; beat++) await beatAfter(100)
      expect(told).toEqual([])
      await beatAfter(100)
      expect(told).toEqual(partition === 0 ? ['lost'] : [])
      kept.stop()
      told = []
    }
    keep(sharedPartition)
    answer = () => Promise.reject(new HeadraceError('lease-lost'))
    await beatAfter(100)
    expect(told).toEqual(['lost'])
  })
})
