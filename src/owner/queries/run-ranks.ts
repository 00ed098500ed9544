/**
 * Passes the rank of a run on to the queries that it calls, also in other partitions and apps of this process. Tracking
 * slows down every promise of the process, so it is on only while a run has a rank.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { QueryRank } from '../../home/contract.ts'
import { detach } from '../../std/async/detach.ts'
import type { Semaphore } from '../../std/async/semaphore.ts'

const storage = new AsyncLocalStorage<RunRank>()
const active = new Set<RunRank | undefined>()
let lastPosition = 0

export const isCalledByRankedRun = (): boolean => active.size > 0 && active.has(storage.getStore())

/** Comes after the other queries that the calling run has called, or after all ranks if there is no such run. */
export class RunRank implements QueryRank {
  readonly #caller: RunRank | undefined = isCalledByRankedRun() ? storage.getStore() : undefined
  readonly positions: readonly number[] = [...(this.#caller?.positions ?? []), ++lastPosition]
  readonly #permits: Semaphore
  readonly #ending = new AbortController()
  #admitted: Promise<boolean> | undefined

  constructor(permits: Semaphore) {
    this.#permits = permits
    active.add(this)
  }

  admit(): Promise<unknown> {
    if (this.#caller !== undefined) return this.#caller.admit()
    this.#admitted ??= this.#permits.acquire(this.#ending.signal)
    return this.#admitted
  }

  run<T>(load: () => T): T {
    return storage.run(this, load)
  }

  end(): void {
    this.#ending.abort(null)
    detach(this.#admitted?.then((hasPermit) => hasPermit && this.#permits.release()))
    if (active.delete(this) && active.size === 0) storage.disable()
  }
}
