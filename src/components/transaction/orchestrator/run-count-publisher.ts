/**
 * Periodically publishes how many runs of each definition are in the saga log. The log is queried only while the
 * diagnostics channel has subscribers.
 */
import { type DiagnosticEvents, hasSubscribers, publish } from '../../../std/diagnostics.ts'
import type { RunCensus, SagaLog } from './log-contract.ts'
import { namesOf } from './run-view.ts'

export class RunCountPublisher {
  readonly #deployment: string
  readonly #names: readonly string[]
  readonly #everyMs: number
  #publishedAt = -Infinity

  constructor(deployment: string, names: readonly string[], everyMs: number) {
    this.#deployment = deployment
    this.#names = names
    this.#everyMs = everyMs
  }

  async publishIfDue(log: SagaLog, now: number): Promise<void> {
    if (now - this.#publishedAt < this.#everyMs || !hasSubscribers('headrace:saga-census')) return
    this.#publishedAt = now
    const found = await log.census(this.#names)
    publish('headrace:saga-census', () => ({ deployment: this.#deployment, runs: this.#countsByNameAndStatus(found) }))
  }

  /** Includes the combinations without runs, so that a count that drops to 0 is still reported. */
  #countsByNameAndStatus(found: readonly RunCensus[]): DiagnosticEvents['headrace:saga-census']['runs'] {
    const now = Date.now()
    return this.#names.flatMap((stored) =>
      (['running', 'parked'] as const).map((status) => {
        const { kind, name } = namesOf({ id: '', name: stored })
        const runs = found.find((each) => each.name === stored && each.status === status)
        return { kind, name, status, count: runs?.count ?? 0, oldestMs: runs === undefined ? 0 : Math.max(0, now - runs.oldestStartedAt) }
      }),
    )
  }
}
