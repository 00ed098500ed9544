/**
 * Tracks orphans: handlers that are still running in this consumer after it has lost their partition. If the
 * consumer acquires that partition again, new deliveries for an orphan's key wait until the old handler has finished.
 * The other keys are not delayed.
 */
import { detach } from '../../../std/async/detach.ts'
import type { QueueMessage } from '../contract.ts'
import { itemsOf, type KeyBatch } from './per-key-queues.ts'

const partitionedKeyOf = ({ partition, key }: QueueMessage): string => `${partition} ${key}`

export class OrphanedHandlers {
  readonly #calls = new Map<string, Promise<void>>()

  get isEmpty(): boolean {
    return this.#calls.size === 0
  }

  add(call: Promise<void>, taken: readonly KeyBatch[]): void {
    const keys = itemsOf(taken).flatMap(({ message }) => (message.partition < 0 ? [] : [partitionedKeyOf(message)]))
    const ended = call.finally(() => {
      for (const key of keys) this.#calls.delete(key)
    })
    for (const key of keys) this.#calls.set(key, ended)
    detach(ended)
  }

  /** Returns true if an orphan is running for the key of these messages, and calls `resume` when it has finished. */
  deferIfRunning({ items }: KeyBatch, resume: () => void): boolean {
    const call = items[0] === undefined ? undefined : this.#calls.get(partitionedKeyOf(items[0].message))
    detach(call?.then(resume))
    return call !== undefined
  }
}
