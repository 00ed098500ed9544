/** The depths of topics for scrapes. Each topic answers by itself, so that one that fails or is slow hides no other. */
import { Semaphore } from '../std/async/semaphore.ts'
import type { GroupCounts } from './contract.ts'

/** Topics that are asked at once: who looks is not to take all connections of the engine. */
const concurrencyMax = 4

export class DepthPoller {
  readonly #polls = new Map<string, Promise<readonly GroupCounts[]>>()
  readonly #semaphore = new Semaphore(concurrencyMax)

  /** Scrapes that come while a topic is slow share one look at it. */
  poll(topic: string, count: () => Promise<readonly GroupCounts[]>): Promise<readonly GroupCounts[]> {
    const pending = this.#polls.get(topic) ?? this.#semaphore.use(count).finally(() => this.#polls.delete(topic))
    this.#polls.set(topic, pending)
    return pending
  }
}
