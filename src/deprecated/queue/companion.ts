/**
 * Drains a companion, which is a deprecated second queue that stores delayed messages. A companion receives no new
 * messages. When the delay of a remaining message expires, the message is published to its topic in the main queue with
 * its original id.
 */
import type { Delivery, PublishOptions } from '../../components/queue/message.ts'
import { consumerLimitTable } from '../../components/queue/options.ts'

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

  /**
   * Starts forwarding the topic's messages, unless that is already running. Waits for an earlier call that is still
   * starting. Tries again if that call started nothing, because the topic may have been created since.
   */
  async relay(topic: string): Promise<void> {
    const previous = this.#relays.get(topic)?.catch(() => false) ?? Promise.resolve(false)
    const started = previous.then(async (isRunning) => isRunning || this.#start(topic))
    this.#relays.set(topic, started)
    await started
  }

  /** Returns false if the companion has no such topic. */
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
