/**
 * The keys whose handlers still run in this consumer although their partition was
 * lost. The consumer may get that partition again: then such a key waits for its
 * old handler, and the other keys go on.
 */
import { detach } from '../../std/async/detach.ts'
import type { QueueMessage } from '../contract.ts'
import { itemsOf, type LaneBatch } from './key-lanes.ts'

const partitionedKeyOf = ({ partition, key }: QueueMessage): string => `${partition} ${key}`

export class Stragglers {
  readonly #calls = new Map<string, Promise<void>>()

  get isEmpty(): boolean {
    return this.#calls.size === 0
  }

  add(call: Promise<void>, taken: readonly LaneBatch[]): void {
    const keys = itemsOf(taken).flatMap(({ message }) => (message.partition < 0 ? [] : [partitionedKeyOf(message)]))
    const ended = call.finally(() => {
      for (const key of keys) this.#calls.delete(key)
    })
    for (const key of keys) this.#calls.set(key, ended)
    detach(ended)
  }

  /** True when these messages must wait; `resume` is then called when they need not any more. */
  deferIfRunning({ items }: LaneBatch, resume: () => void): boolean {
    const call = items[0] === undefined ? undefined : this.#calls.get(partitionedKeyOf(items[0].message))
    detach(call?.then(resume))
    return call !== undefined
  }
}
