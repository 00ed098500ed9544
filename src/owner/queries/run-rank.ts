/** Passes the rank of a run on to the queries that it calls, also in other partitions and apps of this process. */
import type { QueryRank } from '../../home/contract.ts'
import { detach } from '../../std/async/detach.ts'
import type { Semaphore } from '../../std/async/semaphore.ts'
import { OnDemandStorage } from './on-demand-storage.ts'

const storage = new OnDemandStorage<RunRank>()
let lastPosition = 0

export const isCalledByRankedRun = (): boolean => storage.current !== undefined

/** Comes after the other queries that the calling run has called, or after all ranks if there is no such run. */
export class RunRank implements QueryRank {
  readonly #caller: RunRank | undefined = storage.current
  readonly positions: readonly number[] = [...(this.#caller?.positions ?? []), ++lastPosition]
  readonly #permits: Semaphore
  readonly #ending = new AbortController()
  #admitted: Promise<boolean> | undefined

  constructor(permits: Semaphore) {
    this.#permits = permits
    storage.begin(this)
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
    storage.end(this)
  }
}
