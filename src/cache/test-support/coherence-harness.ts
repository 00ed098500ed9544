/**
 * The promise of the cache, as a test for every way to put one together: no value
 * from before a write outlives the acknowledgement of that write.
 *
 * Several callers get, set and invalidate a few keys at once, and give the thread
 * away at random between any two steps. Each get must answer with what was written
 * last when it was called, or with something newer.
 */
import assert from 'node:assert/strict'
import { HeadraceError } from '../../std/errors/errors.ts'
import { createRandom, type Random } from '../../std/random.ts'
import { testSeed } from '../../testing/seed.ts'
import type { Cache } from '../cache.ts'
import { type Cached, cached } from '../loading/load-context.ts'

const keys = ['a', 'b', 'c']
const callers = 6
const tagsOf = (key: string): readonly string[] => [`of ${key}`, 'all']
/** How long to go on, in milliseconds. */
const durationMs = 300

/** Lets others go first: for some microtasks, or until the answers of the engines are in. */
async function yieldRandomly(random: Random): Promise<void> {
  if (random.chance(0.1)) await new Promise(setImmediate)
  else for (let left = random.int(6); left > 0; left--) await Promise.resolve()
}

/** The caches are those of several processes; they are closed at the end. `clears`: without a bus a `clear()` takes its time to reach the others. */
export async function assertNoStaleReads(caches: readonly Cache[], clears: boolean, seed = testSeed): Promise<void> {
  // A node that is not in touch with the others yet may serve what it has.
  await Promise.all(caches.map((cache) => cache.ready()))
  const random = createRandom(seed)
  const until = performance.now() + durationMs
  const rows = new Map<string, number>()
  /** By key the last write that was acknowledged. */
  const acknowledged = new Map<string, number>()
  const writing = new Set<string>()
  let position = 0

  const load = (key: string, declaresTags: boolean) => async (): Promise<number | Cached<number>> => {
    await yieldRandomly(random)
    const [value, version] = [rows.get(key) ?? 0, position]
    // Long enough for a whole write.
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
    // It may still be on its way when the row changes.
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
      // A busy machine: the write is not acknowledged.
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
        // Who writes a row has its lock.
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
