/** The depths of topics for scrapes. Each topic answers by itself, so that one that fails or is slow hides no other. */
import { Deque } from '../std/deque.ts'
import type { GroupCounts } from './contract.ts'

/** Topics that are asked at once: who looks is not to take all connections of the engine. */
const sideBySideMax = 4

export class DepthLooks {
  readonly #looks = new Map<string, Promise<readonly GroupCounts[]>>()
  /** At most one for each topic. */
  readonly #waiting = new Deque<() => void>()
  #running = 0

  /** Scrapes that come while a topic is slow share one look at it. */
  at(topic: string, count: () => Promise<readonly GroupCounts[]>): Promise<readonly GroupCounts[]> {
    const look = this.#looks.get(topic) ?? this.#inTurn(count).finally(() => this.#looks.delete(topic))
    this.#looks.set(topic, look)
    return look
  }

  async #inTurn(count: () => Promise<readonly GroupCounts[]>): Promise<readonly GroupCounts[]> {
    if (this.#running < sideBySideMax) this.#running += 1
    else await new Promise<void>((resolve) => this.#waiting.push(resolve))
    try {
      return await count()
    } finally {
      const next = this.#waiting.shift()
      if (next === undefined) this.#running -= 1
      else next()
    }
  }
}
