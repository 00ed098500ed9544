/**
 * Tests the main guarantee of the cache, for any configuration: after a write is acknowledged, the cache never returns
 * an older value.
 *
 * Several callers get, set and invalidate a few keys concurrently, and yield at random between any two steps. Each
 * `get` must return the last value that was acknowledged before the call, or a newer value.
 */
import assert from 'node:assert/strict'
import { HeadraceError } from '../../../src/std/errors/errors.ts'
import { createRandom, type Random } from '../../../src/std/random.ts'
import { testSeed } from '../random-seed.ts'
import type { Cache } from '../../../src/components/cache/cache.ts'
import { type Cached, cached } from '../../../src/components/cache/loading/load-context.ts'

const keys = ['a', 'b', 'c']
const callers = 6
const tagsOf = (key: string): readonly string[] => [`of ${key}`, 'all']
/** How long the callers run, in milliseconds. */
const durationMs = 300

/** Lets other callers run, either for a few microtasks or for one turn of the event loop, in which the engines' responses can arrive. */
async function yieldRandomly(random: Random): Promise<void> {
  if (random.chance(0.1)) await new Promise(setImmediate)
  else for (let left = random.int(6); left > 0; left--) await Promise.resolve()
}

/**
 * Runs random reads and writes, and fails on a stale read. Each cache stands for one process, and is closed at the end.
 *
 * If `clears` is true, the writes include `clear()`. Pass false for caches without a bus, where `clear()` reaches the
 * other processes only after a delay.
 */
export async function assertNoStaleReads(caches: readonly Cache[], clears: boolean, seed = testSeed): Promise<void> {
  // Wait until all caches are ready. A cache that is not yet connected to the other nodes may serve stale values.
  await Promise.all(caches.map((cache) => cache.ready()))
  const random = createRandom(seed)
  const until = performance.now() + durationMs
  const rows = new Map<string, number>()
  /** The last acknowledged write of each key. */
  const acknowledged = new Map<string, number>()
  const writing = new Set<string>()
  let position = 0

  const load = (key: string, declaresTags: boolean) => async (): Promise<number | Cached<number>> => {
    await yieldRandomly(random)
    const [value, version] = [rows.get(key) ?? 0, position]
    // Delay the load long enough that a complete write can happen in the meantime.
    for (let left = random.int(8); left > 0; left--) await yieldRandomly(random)
    if (!declaresTags) return value
    return cached(value, { tags: tagsOf(key), ...(random.chance(0.5) && { version }) })
  }
  const read = async (cache: Cache, key: string): Promise<void> => {
    const minExpected = acknowledged.get(key) ?? 0
    const declaresTags = random.chance(0.5)
    const value = await cache.get(key, load(key, declaresTags), declaresTags ? {} : { tags: tagsOf(key) })
    assert.ok(value >= minExpected, `seed ${seed}: ${key} is ${value}, and ${minExpected} was acknowledged before the get`)
  }
  const write = async (cache: Cache, key: string): Promise<void> => {
    const tags = tagsOf(key)
    // Sometimes start a `set` of the old value, which may still be in flight when the row changes.
    const setOptions = random.chance(0.5) ? { tags } : { tags, version: position }
    const earlier = Promise.allSettled(random.chance(0.5) ? [cache.set(key, rows.get(key) ?? 0, setOptions)] : [])
    if (random.chance(0.5)) await yieldRandomly(random)
    const written = ++position
    rows.set(key, written)
    const version = random.chance(0.5) ? written : undefined
    if (random.chance(0.5)) await yieldRandomly(random)
    const writeMethods = [
      () => cache.invalidate(key, version),
      () => cache.invalidateTag(random.pick(tags), version),
      () => cache.set(key, written, version === undefined ? { tags } : { tags, version }),
      () => cache.set(key, written, { ttlMs: 1, tags }),
      ...(clears ? [() => cache.clear()] : []),
    ]
    const results = [...(await Promise.allSettled([random.pick(writeMethods)()])), ...(await earlier)]
    for (const result of results) {
      if (result.status === 'fulfilled') continue
      // The cache can become unavailable on a busy test machine. The write then does not count as acknowledged.
      if (HeadraceError.is(result.reason) && result.reason.code === 'cache-unavailable') return
      throw result.reason
    }
    acknowledged.set(key, written)
  }
  const call = async (): Promise<void> => {
    while (performance.now() < until) {
      const [cache, key] = [random.pick(caches), random.pick(keys)]
      if (random.chance(0.7) || writing.has(key)) await read(cache, key)
      else {
        // Simulate a row lock: only one caller at a time writes a key.
        writing.add(key)
        await write(cache, key).finally(() => writing.delete(key))
      }
      await yieldRandomly(random)
    }
  }
  try {
    await Promise.all(Array.from({ length: callers }, call))
  } finally {
    await Promise.all(caches.map((cache) => cache.close()))
  }
}
