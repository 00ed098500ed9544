import { describe, expect, it } from 'vitest'
import { zipf } from '../../../test/support/cache/synthetic-workloads.ts'
import { createCache } from './index.ts'
import { type CacheRun, type DrawnKey, predictCache } from './hit-ratio-model.ts'

interface Story {
  readonly keys: number
  readonly exponent: number
  readonly reads: number
  readonly seconds: number
  /** The number of writes per read. Written keys follow the same distribution as read keys. */
  readonly writes: number
  readonly ttlMs: number
  readonly capacity?: number
  readonly warm?: boolean
}

/** Runs the workload against a real cache with a fake clock. Loading a value takes no time. */
async function run(story: Story): Promise<{ hitRatio: number; keys: DrawnKey[] }> {
  const { keys, exponent, reads, seconds, writes, ttlMs, capacity = keys, warm = false } = story
  let clock = 0
  const cache = createCache({ now: () => clock, ttlMs, earlyRefresh: 0, entriesMax: capacity })
  if (warm) for (let key = 0; key < keys; key += 1) void cache.set(`k${key}`, key)
  const requests = zipf(5, keys, exponent, reads)
  const written = zipf(6, keys, exponent, Math.ceil(reads * writes))
  const drawn = new Map<number, { reads: number; falls: number }>()
  const of = (key: number): { reads: number; falls: number } => {
    const known = drawn.get(key) ?? { reads: 0, falls: 0 }
    drawn.set(key, known)
    return known
  }
  let hits = 0
  let wrote = 0
  for (const [index, key] of requests.entries()) {
    clock += (seconds * 1_000) / reads
    for (; wrote < Math.floor(index * writes); wrote += 1) {
      const other = written[wrote] as number
      void cache.invalidate(`k${other}`)
      of(other).falls += 1
    }
    of(key).reads += 1
    if (cache.getSync(`k${key}`) !== undefined) hits += 1
    else void cache.set(`k${key}`, key)
  }
  await cache.close()
  return { hitRatio: hits / reads, keys: [...drawn.values()] }
}

const predict = (run: Partial<CacheRun> & Pick<CacheRun, 'keys'>): ReturnType<typeof predictCache> =>
  predictCache({ seconds: 10, loadMs: 0, warmShare: 0, capacity: run.keys.length, ttlMs: 60_000, ...run })

describe('the cache model', () => {
  it.each<Story>([
    { keys: 2_000, exponent: 0.99, reads: 100_000, seconds: 10, writes: 0, ttlMs: 60_000 },
    { keys: 20_000, exponent: 0.99, reads: 40_000, seconds: 10, writes: 0, ttlMs: 60_000 },
    { keys: 500, exponent: 0.9, reads: 100_000, seconds: 10, writes: 0, ttlMs: 1_500 },
    { keys: 1_000, exponent: 0.99, reads: 100_000, seconds: 10, writes: 0.05, ttlMs: 60_000 },
    { keys: 1_000, exponent: 0.99, reads: 100_000, seconds: 10, writes: 1, ttlMs: 60_000 },
    { keys: 2_000, exponent: 0.99, reads: 20_000, seconds: 10, writes: 0, ttlMs: 60_000, warm: true },
  ])('predicts the hit ratio to 2 points: $keys keys, $reads reads, $writes writes per read, TTL $ttlMs ms', async (story) => {
    const { hitRatio, keys } = await run(story)
    const predicted = predict({ keys, ttlMs: story.ttlMs, warmShare: story.warm === true ? 1 : 0 })
    expect(Math.abs(predicted.hitRatio - hitRatio)).toBeLessThan(0.02)
    expect(predicted.loads + predicted.loadsAvoided).toBeCloseTo(story.reads, 6)
  })

  it('predicts a lower bound for the hit ratio when not all keys fit into the cache', async () => {
    const capacity = 2_000
    const { hitRatio, keys } = await run({ keys: 20_000, exponent: 0.99, reads: 200_000, seconds: 10, writes: 0, ttlMs: 60_000, capacity })
    const predicted = predict({ keys, capacity })
    expect(hitRatio - predicted.hitRatio).toBeGreaterThan(0)
    expect(hitRatio - predicted.hitRatio).toBeLessThan(0.08)
  })

  it('counts a read that waits for an in-flight load as a miss, but not as another load', () => {
    const keys = [{ reads: 10_000, falls: 100 }]
    const slow = predict({ keys, loadMs: 20 })
    // At 1,000 reads per second, 20 more reads arrive during each load of 20 ms and share its result.
    expect(slow.loads).toBeLessThan(predict({ keys }).loads)
    expect((1 - slow.hitRatio) * 10_000).toBeCloseTo(slow.loads * 21, 6)
  })

  it('predicts no hits and no loads when no key is read', () => {
    expect(predict({ keys: [] })).toEqual({ hitRatio: 0, loads: 0, loadsAvoided: 0 })
  })
})
