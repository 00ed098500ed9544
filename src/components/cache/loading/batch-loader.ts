/**
 * Combines the loads of many keys into one call. It waits until every key has either requested a load or been skipped,
 * for example because the shared store had its value. Then it loads the requested keys.
 *
 * A skipped key can still need a load later, if the value that it found was too old. Such a key is loaded together with
 * all other keys that request a load in the same turn of the event loop.
 */
import { detach } from '../../../std/async/detach.ts'
import { withAbort } from '../../../std/async/timeout.ts'
import type { CacheCore } from '../core.ts'
import type { Loader, LoadMany, LoadManyContext } from './load-context.ts'

export class BatchLoader {
  readonly #core: CacheCore
  readonly #load: LoadMany<unknown>
  #undecided = 0
  #isRunScheduled = false
  #requests = new Map<string, { readonly floor: number; readonly signal: AbortSignal; readonly result: PromiseWithResolvers<unknown> }>()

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
        const result = Promise.withResolvers<unknown>()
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
    // Drop the keys that were aborted while they waited. Otherwise their signals would abort the load of the other keys.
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

  /** The call counts as one load toward `loadsMax`, until it finishes or is aborted. */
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
