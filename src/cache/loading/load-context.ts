/** What the code of the user sees of a load, and the loads of many keys in one call. */
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { unless } from '../../std/async/timeout.ts'
import type { Core } from '../shared-state.ts'
import { type About, checkAbout } from '../options.ts'
import type { Seal } from '../invalidation/tags.ts'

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
  return new Cached(value, checkAbout(about))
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
export interface Loaded {
  readonly value: unknown
  readonly version: number
  readonly freshMs: number
  readonly loadMs: number
  readonly seals: readonly Seal[]
}

export interface Loader {
  readonly load: Load<unknown>
  /** True for a key that is loaded with others in one call: the call is counted, not the key. */
  readonly batched?: boolean
  /** Called once it is certain that this flight does not load now: others need not wait for it. */
  readonly passes?: () => void
}

/**
 * Turns the loads of many keys into one call: it waits until every key has said
 * whether it needs a load (or found its value on the way), then loads those
 * that do. A key that has passed and needs a load all the same, since what it found
 * was too old, is loaded with all that find so in the same turn.
 */
export class BatchLoad {
  readonly #core: Core
  readonly #load: LoadMany<unknown>
  #undecided = 0
  #gathering = false
  #wanted = new Map<string, { readonly floor: number; readonly signal: AbortSignal; readonly answer: Deferred<unknown> }>()

  constructor(core: Core, load: LoadMany<unknown>) {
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
      passes: decide,
      load: ({ floor, signal }) => {
        const answer = deferred<unknown>()
        this.#wanted.set(key, { floor, signal, answer })
        if (decided) this.#gather()
        else decide()
        return answer.promise
      },
    }
  }

  #gather(): void {
    if (this.#gathering) return
    this.#gathering = true
    setImmediate(() => {
      this.#gathering = false
      this.#runIfDecided()
    })
  }

  #runIfDecided(): void {
    if (this.#undecided === 0 && !this.#gathering && this.#wanted.size > 0) detach(this.#run())
  }

  async #run(): Promise<void> {
    const wanted = this.#wanted
    this.#wanted = new Map()
    // A key whose load has ended while it waited for the others would abort theirs.
    for (const [key, { signal }] of wanted) if (signal.aborted) wanted.delete(key)
    if (wanted.size === 0) return
    const floors = new Map<string, number>()
    for (const [key, { floor }] of wanted) floors.set(key, floor)
    const signal = AbortSignal.any([...wanted.values()].map((one) => one.signal))
    try {
      const values = await this.#counted([...wanted.keys()], { floors, signal })
      for (const [key, { answer }] of wanted) answer.resolve(values.get(key))
    } catch (error) {
      for (const { answer } of wanted.values()) answer.reject(error)
    }
  }

  /** One of `loadsMax`, until it ends or is told to. */
  async #counted(keys: readonly string[], context: LoadManyContext): Promise<ReadonlyMap<string, unknown>> {
    const refused = this.#core.admitLoad()
    if (refused !== null) throw refused
    const { signal } = context
    this.#core.stats.loading++
    try {
      return await unless(Promise.resolve(this.#load(keys, context)), signal, () => {
        throw signal.reason
      })
    } finally {
      this.#core.stats.loading--
    }
  }
}
