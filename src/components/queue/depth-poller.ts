/**
 * Queries the depths of topics for metrics scrapes. Each topic is queried separately, so that a slow or failing topic
 * does not hide the results of the other topics.
 */
import { Semaphore } from '../../std/async/semaphore.ts'
import type { GroupCounts } from './contract.ts'

/** Monitoring must not use up all connections to the engine. */
const concurrencyMax = 4

export class DepthPoller {
  readonly #polls = new Map<string, Promise<readonly GroupCounts[]>>()
  readonly #semaphore = new Semaphore(concurrencyMax)

  /** Scrapes that arrive while a query for the topic is still pending share its result. */
  poll(topic: string, count: () => Promise<readonly GroupCounts[]>): Promise<readonly GroupCounts[]> {
    return this.#polls.getOrInsertComputed(topic, () => this.#semaphore.use(count).finally(() => this.#polls.delete(topic)))
  }
}

declare module '../../std/diagnostics.ts' {
  interface DiagnosticEvents {
    /**
     * Requests the current depth of all queues in this process. Each open queue reports its depth by calling `add`
     * synchronously, while this event is being published on its diagnostics channel.
     */
    'headrace:queue-look': { readonly add: (engine: string, counts: Promise<readonly GroupCounts[]>) => void }
  }
}
