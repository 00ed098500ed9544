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
const forMs = 300

/** Lets others go first: for some microtasks, or until the answers of the engines are in. */
async function yields(random: Random): Promise<void> {
  if (random.chance(0.1)) await new Promise(setImmediate)
  else for (let left = random.int(6); left > 0; left--) await Promise.resolve()
}

/** The caches are those of several processes; they are closed at the end. `clears`: without a bus a `clear()` takes its time to reach the others. */
export async function keepsNothingOld(caches: readonly Cache[], clears: boolean, seed = testSeed): Promise<void> {
  // A node that is not in touch with the others yet may serve what it has.
  await Promise.all(caches.map((cache) => cache.ready()))
  const random = createRandom(seed)
  const until = performance.now() + forMs
  const rows = new Map<string, number>()
  /** By key the last write that was acknowledged. */
  const known = new Map<string, number>()
  const writing = new Set<string>()
  let position = 0

  const load = (key: string, chooses: boolean) => async (): Promise<number | Cached<number>> => {
    await yields(random)
    const [value, version] = [rows.get(key) ?? 0, position]
    // Long enough for a whole write.
    for (let left = random.int(8); left > 0; left--) await yields(random)
    if (!chooses) return value
    return cached(value, { tags: tagsOf(key), ...(random.chance(0.5) && { version }) })
  }
  const read = async (cache: Cache, key: string): Promise<void> => {
    const least = known.get(key) ?? 0
    const chooses = random.chance(0.5)
    const value = await cache.get(key, load(key, chooses), chooses ? {} : { tags: tagsOf(key) })
    assert.ok(value >= least, `seed ${seed}: ${key} is ${value}, and ${least} was acknowledged before the get`)
  }
  const write = async (cache: Cache, key: string): Promise<void> => {
    const tags = tagsOf(key)
    // It may still be on its way when the row changes.
    const about = random.chance(0.5) ? { tags } : { tags, version: position }
    const earlier = Promise.allSettled(random.chance(0.5) ? [cache.set(key, rows.get(key) ?? 0, about)] : [])
    if (random.chance(0.5)) await yields(random)
    const written = ++position
    rows.set(key, written)
    const version = random.chance(0.5) ? written : undefined
    if (random.chance(0.5)) await yields(random)
    const ways = [
      () => cache.invalidate(key, version),
      () => cache.invalidateTag(random.pick(tags), version),
      () => cache.set(key, written, version === undefined ? { tags } : { tags, version }),
      () => cache.set(key, written, { ttlMs: 1, tags }),
      ...(clears ? [() => cache.clear()] : []),
    ]
    const ends = [...(await Promise.allSettled([random.pick(ways)()])), ...(await earlier)]
    for (const end of ends) {
      if (end.status === 'fulfilled') continue
      // A busy machine: the write is not acknowledged.
      if (HeadraceError.is(end.reason) && end.reason.code === 'cache-unavailable') return
      throw end.reason
    }
    known.set(key, written)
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
      await yields(random)
    }
  }
  try {
    await Promise.all(Array.from({ length: callers }, call))
  } finally {
    await Promise.all(caches.map((cache) => cache.close()))
  }
}
