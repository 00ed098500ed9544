/** The interface that every queue in the benchmark implements, and the message that all these queues carry. */

export interface BenchQueue {
  /** Publishes `count` messages, and resolves when all of them are durable. */
  publish(count: number): Promise<unknown>
  /**
   * Consumes `count` messages that are already in the queue, with one handler call per message. Returns the messages
   * per second, measured from the first message to the last acknowledgement.
   */
  consume(count: number): Promise<number>
  /** Adds `count` messages to the queue as fast as possible, to prepare for `consume`. Default: `publish`. */
  fill?(count: number): Promise<unknown>
  /** Deletes all messages in the queue. */
  empty(): Promise<unknown>
  close(): Promise<unknown>
}

export interface Order {
  readonly number: number
  readonly sku: string
  readonly buyer: string
  readonly quantity: number
  readonly note: string
}

const keys = 10_000
const keyNames = Array.from({ length: keys }, (_, index) => `sku-${index}`)

export function orderOf(number: number): Order {
  return { number, sku: keyNames[number % keys] as string, buyer: `buyer-${number % 997}`, quantity: 1, note: 'leave it at the door' }
}

/**
 * Measures the rate at which messages are handled, starting at the first message. `done` resolves when all expected
 * messages have been handled.
 */
export class Meter {
  readonly done: Promise<void>
  readonly #count: number
  #finish: () => void = () => {}
  #handled = 0
  #startedAt = 0

  constructor(count: number) {
    this.#count = count
    this.done = new Promise((resolve) => {
      this.#finish = resolve
    })
  }

  handle(): void {
    if (this.#handled === 0) this.#startedAt = performance.now()
    this.#handled += 1
    if (this.#handled === this.#count) this.#finish()
  }

  /** Returns the messages per second, from the first message until this call. */
  rate(): number {
    if (this.#handled < this.#count) throw new Error(`only ${this.#handled} of ${this.#count} messages were handled`)
    return this.#count / ((performance.now() - this.#startedAt) / 1_000)
  }
}
