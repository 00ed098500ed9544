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
  readonly #relays = new Map<string, Promise<void>>()

  constructor(companion: Queue, queue: Queue) {
    this.#companion = companion
    this.#queue = queue
  }

  relay(topic: string): Promise<void> {
    const relay = this.#relays.get(topic) ?? this.#start(topic)
    this.#relays.set(topic, relay)
    return relay
  }

  /** A start that fails, or finds no topic, is forgotten: the next call tries again. */
  async #start(topic: string): Promise<void> {
    const forward = ({ value, key, id, headers }: Delivery): unknown => this.#queue.producer.publish(topic, value, { key, id, headers })
    let runs = false
    try {
      if (!(await this.#companion.topics()).includes(topic)) return
      await this.#companion.consumer.run(topic, forward, { group: 'relay', retries: consumerLimitTable.retries.max })
      runs = true
    } finally {
      if (!runs) this.#relays.delete(topic)
    }
  }

  close(): Promise<void> {
    return this.#companion.close()
  }
}
