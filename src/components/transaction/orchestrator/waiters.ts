/**
 * Tracks the callers that wait for runs to finish. If this process executes the run, its callers are notified
 * immediately. Otherwise the saga log is polled.
 */
import type { SagaLog, StoredRun } from './log-contract.ts'

const idsPerReadMax = 500

export class Waiters {
  readonly #log: SagaLog
  readonly #byId = new Map<string, Set<PromiseWithResolvers<StoredRun | null>>>()
  #count = 0

  constructor(log: SagaLog) {
    this.#log = log
  }

  get count(): number {
    return this.#count
  }

  /** Resolves with the run once it is no longer running, or with null if the run does not exist. */
  async wait(id: string, signal: AbortSignal): Promise<StoredRun | null> {
    const waiter = Promise.withResolvers<StoredRun | null>()
    const onAbort = (): void => waiter.reject(signal.reason)
    const waiting = this.#byId.get(id) ?? new Set()
    waiting.add(waiter)
    this.#byId.set(id, waiting)
    this.#count += 1
    try {
      if (signal.aborted) onAbort()
      signal.addEventListener('abort', onAbort, { once: true })
      // The run may have finished before this waiter was registered.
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

  /** Skips the runs that this process is executing. */
  async poll(isOwn: (id: string) => boolean): Promise<void> {
    const ids = [...this.#byId.keys()].filter((id) => !isOwn(id))
    for (let from = 0; from < ids.length; from += idsPerReadMax) {
      const batch = ids.slice(from, from + idsPerReadMax)
      // Resolve only the callers that were registered before the read. A later caller may be waiting for a run that was
      // started or redriven after that read.
      const waitersById = batch.map((id) => [id, [...(this.#byId.get(id) ?? [])]] as const)
      const found = new Map((await this.#log.read(batch)).map((run) => [run.id, run]))
      for (const [id, waiters] of waitersById) resolveIfEnded(waiters, found.get(id))
    }
  }
}

function resolveIfEnded(waiters: Iterable<PromiseWithResolvers<StoredRun | null>>, run: StoredRun | undefined): void {
  if (run?.status === 'running') return
  for (const waiter of waiters) waiter.resolve(run ?? null)
}
