/** A companion takes no new messages. The delayed ones that it still holds go to their topic when they are due, under their ids. */
import type { Delivery, PublishOptions } from '../../queue/message.ts'
import { consumerLimitTable } from '../../queue/options.ts'

/** What is used of a queue. */
interface Queue {
  readonly producer: { publish(topic: string, message: unknown, options: PublishOptions): Promise<unknown> }
  readonly consumer: {
    run(topic: string, handler: (delivery: Delivery) => unknown, options: { group: string; retries: number }): Promise<unknown>
  }
  topics(): Promise<string[]>
  close(): Promise<void>
}

export class Companion {
  readonly #companion: Queue
  readonly #queue: Queue
  readonly #relays = new Map<string, Promise<boolean>>()

  constructor(companion: Queue, queue: Queue) {
    this.#companion = companion
    this.#queue = queue
  }

  /** After the call before it, which may have looked before the topic was there. */
  async relay(topic: string): Promise<void> {
    const previous = this.#relays.get(topic)?.catch(() => false) ?? Promise.resolve(false)
    const started = previous.then(async (isRunning) => isRunning || this.#start(topic))
    this.#relays.set(topic, started)
    await started
  }

  /** False when the companion has no such topic. */
  async #start(topic: string): Promise<boolean> {
    if (!(await this.#companion.topics()).includes(topic)) return false
    const forward = ({ value, key, id, headers }: Delivery): unknown => this.#queue.producer.publish(topic, value, { key, id, headers })
    await this.#companion.consumer.run(topic, forward, { group: 'relay', retries: consumerLimitTable.retries.max })
    return true
  }

  close(): Promise<void> {
    return this.#companion.close()
  }
}
