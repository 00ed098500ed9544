/** Callers that wait for runs to end: told at once by the work of this process, else found out by asking the log. */
import type { SagaLog, StoredRun } from './log-contract.ts'
import { type Deferred, deferred } from '../../std/async/deferred.ts'

const idsPerReadMax = 500

export class Waiters {
  readonly #log: SagaLog
  readonly #byId = new Map<string, Set<Deferred<StoredRun | null>>>()
  #count = 0

  constructor(log: SagaLog) {
    this.#log = log
  }

  get count(): number {
    return this.#count
  }

  /** The run when it goes on no longer; null when there is none. */
  async wait(id: string, signal: AbortSignal): Promise<StoredRun | null> {
    const waiter = deferred<StoredRun | null>()
    const onAbort = (): void => waiter.reject(signal.reason)
    const waiting = this.#byId.get(id) ?? new Set()
    waiting.add(waiter)
    this.#byId.set(id, waiting)
    this.#count += 1
    try {
      if (signal.aborted) onAbort()
      signal.addEventListener('abort', onAbort, { once: true })
      // It may have ended before anybody listened.
      this.#log.read([id]).then(([run]) => resolveIfEnded([waiter], run), waiter.reject)
      return await waiter.promise
    } finally {
      signal.removeEventListener('abort', onAbort)
      waiting.delete(waiter)
      if (waiting.size === 0 && this.#byId.get(id) === waiting) this.#byId.delete(id)
      this.#count -= 1
    }
  }

  notify(run: StoredRun): void {
    resolveIfEnded(this.#byId.get(run.id) ?? [], run)
  }

  /** Asks the log for all that are waited for. */
  async poll(isOwn: (id: string) => boolean): Promise<void> {
    const ids = [...this.#byId.keys()].filter((id) => !isOwn(id))
    for (let from = 0; from < ids.length; from += idsPerReadMax) {
      const batch = ids.slice(from, from + idsPerReadMax)
      // Whoever comes later may wait for a run that was started or redriven after the log was read.
      const waitersById = batch.map((id) => [id, [...(this.#byId.get(id) ?? [])]] as const)
      const found = new Map((await this.#log.read(batch)).map((run) => [run.id, run]))
      for (const [id, waiters] of waitersById) resolveIfEnded(waiters, found.get(id))
    }
  }
}

function resolveIfEnded(waiters: Iterable<Deferred<StoredRun | null>>, run: StoredRun | undefined): void {
  if (run?.status === 'running') return
  for (const waiter of waiters) waiter.resolve(run ?? null)
}
