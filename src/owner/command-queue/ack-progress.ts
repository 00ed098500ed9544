/**
 * Tracks which messages of a partition are done. Messages are processed in parallel and finish in any order, but the
 * queue engine needs a single position up to which all messages are done.
 */
import { Deque } from '../../std/collections/deque.ts'

export class AckProgress {
  readonly #begun = new Deque<number>()
  readonly #done = new Set<number>()
  #ackPosition = 0

  /** The number of messages in the range from the partition's first unfinished message to its newest message. */
  get span(): number {
    return this.#begun.length
  }

  get doneOutOfOrder(): number {
    return this.#done.size
  }

  /** The position up to which all messages are done. It is 0 until the first message is done. */
  get ackPosition(): number {
    return this.#ackPosition
  }

  /** Must be called in order of position. */
  begin(position: number): void {
    this.#begun.push(position)
  }

  /** Returns true if this has advanced `ackPosition`. */
  finish(position: number): boolean {
    this.#done.add(position)
    const before = this.#ackPosition
    for (let head = this.#begun.peek(); head !== undefined && this.#done.delete(head); head = this.#begun.peek()) {
      this.#ackPosition = head
      this.#begun.shift()
    }
    return this.#ackPosition > before
  }
}
