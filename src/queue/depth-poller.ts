/** The depths of topics for scrapes. Each topic answers by itself, so that one that fails or is slow hides no other. */
import { Permits } from '../std/async/semaphore.ts'
import type { GroupCounts } from './contract.ts'

/** Topics that are asked at once: who looks is not to take all connections of the engine. */
const sideBySideMax = 4

export class DepthLooks {
  readonly #looks = new Map<string, Promise<readonly GroupCounts[]>>()
  readonly #permits = new Permits(sideBySideMax)

  /** Scrapes that come while a topic is slow share one look at it. */
  at(topic: string, count: () => Promise<readonly GroupCounts[]>): Promise<readonly GroupCounts[]> {
    const look = this.#looks.get(topic) ?? this.#permits.use(count).finally(() => this.#looks.delete(topic))
    this.#looks.set(topic, look)
    return look
  }
}
