/** What the code of the user sees of a load, and the loads of many keys in one call. */
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { withAbort } from '../../std/async/timeout.ts'
import type { CacheCore } from '../core.ts'
import { type About, checkLoadMetadata } from '../options.ts'
import type { TagSnapshot } from '../invalidation/tags.ts'

export interface LoadContext {
  readonly key: string
  /** The version that the value must have at least; 0 when nothing is known. A load that would read from a replica behind it should read from the primary. */
  readonly floor: number
  /** Aborts when the load has run out of time, or the cache is closed. */
  readonly signal: AbortSignal
}

/** A value, and what its load says of it. Made by `cached`. */
export class Cached<T> {
  readonly value: T
  readonly about: About

  constructor(value: T, about: About) {
    this.value = value
    this.about = about
  }
}

/**
 * What a load returns that knows more than the value:
 * `return cached(post, { version: post.position, tags: [`author:${post.author}`] })`.
 * Throws 'option-invalid', 'option-unknown' and 'cache-key-invalid'.
 */
export function cached<T>(value: T, about: About): Cached<T> {
  return new Cached(value, checkLoadMetadata(about))
}

export type Load<T> = (context: LoadContext) => Promise<T | Cached<T>> | T | Cached<T>

export interface LoadManyContext {
  /** For each key the version that its value must have at least. */
  readonly floors: ReadonlyMap<string, number>
  /** Aborts when the load has run out of time, or the cache is closed. */
  readonly signal: AbortSignal
}

/** Loads several keys at once. What the answer leaves out does not exist. */
export type LoadMany<T> = (
  keys: readonly string[],
  context: LoadManyContext,
) => Promise<ReadonlyMap<string, T | Cached<T>>> | ReadonlyMap<string, T | Cached<T>>

/** What a load has brought, as the tiers keep it. */
export interface LoadResult {
  readonly value: unknown
  readonly version: number
  readonly freshMs: number
  readonly loadMs: number
  readonly seals: readonly TagSnapshot[]
}

export interface Loader {
  readonly load: Load<unknown>
  /** True for a key that is loaded with others in one call: the call is counted, not the key. */
  readonly batched?: boolean
  /** Called once it is certain that this flight does not load now: others need not wait for it. */
  readonly onSkip?: () => void
}

/**
 * Turns the loads of many keys into one call: it waits until every key has said
 * whether it needs a load (or found its value on the way), then loads those
 * that do. A key that has passed and needs a load all the same, since what it found
 * was too old, is loaded with all that find so in the same turn.
 */
export class BatchLoader {
  readonly #core: CacheCore
  readonly #load: LoadMany<unknown>
  #undecided = 0
  #isRunScheduled = false
  #requests = new Map<string, { readonly floor: number; readonly signal: AbortSignal; readonly result: Deferred<unknown> }>()

  constructor(core: CacheCore, load: LoadMany<unknown>) {
    this.#core = core
    this.#load = load
  }

  loaderOf(key: string): Loader {
    this.#undecided++
    let decided = false
    const decide = (): void => {
      if (decided) return
      decided = true
      this.#undecided--
      this.#runIfDecided()
    }
    return {
      batched: true,
      onSkip: decide,
      load: ({ floor, signal }) => {
        const result = deferred<unknown>()
        this.#requests.set(key, { floor, signal, result })
        if (decided) this.#scheduleRun()
        else decide()
        return result.promise
      },
    }
  }

  #scheduleRun(): void {
    if (this.#isRunScheduled) return
    this.#isRunScheduled = true
    setImmediate(() => {
      this.#isRunScheduled = false
      this.#runIfDecided()
    })
  }

  #runIfDecided(): void {
    if (this.#undecided === 0 && !this.#isRunScheduled && this.#requests.size > 0) detach(this.#run())
  }

  async #run(): Promise<void> {
    const requests = this.#requests
    this.#requests = new Map()
    // A key whose load has ended while it waited for the others would abort theirs.
    for (const [key, { signal }] of requests) if (signal.aborted) requests.delete(key)
    if (requests.size === 0) return
    const floors = new Map<string, number>()
    for (const [key, { floor }] of requests) floors.set(key, floor)
    const signal = AbortSignal.any([...requests.values()].map((one) => one.signal))
    try {
      const values = await this.#loadWithinLimit([...requests.keys()], { floors, signal })
      for (const [key, { result }] of requests) result.resolve(values.get(key))
    } catch (error) {
      for (const { result } of requests.values()) result.reject(error)
    }
  }

  /** One of `loadsMax`, until it ends or is told to. */
  async #loadWithinLimit(keys: readonly string[], context: LoadManyContext): Promise<ReadonlyMap<string, unknown>> {
    const refusal = this.#core.admitLoad()
    if (refusal !== null) throw refusal
    const { signal } = context
    this.#core.stats.loading++
    try {
      return await withAbort(Promise.resolve(this.#load(keys, context)), signal, () => {
        throw signal.reason
      })
    } finally {
      this.#core.stats.loading--
    }
  }
}
