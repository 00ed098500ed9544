/**
 * Which messages of a partition are done: the engine wants one position, all up
 * to which is done, while parallel lanes finish in any order.
 */
import { Deque } from '../../std/collections/deque.ts'

export class AckProgress {
  readonly #begun = new Deque<number>()
  readonly #done = new Set<number>()
  #ackPosition = 0

  /** Messages between the first that is not done and the newest. */
  get span(): number {
    return this.#begun.length
  }

  /** Messages that are done behind one that is not. */
  get doneOutOfOrder(): number {
    return this.#done.size
  }

  /** The position up to which everything is done; 0 before the first. */
  get ackPosition(): number {
    return this.#ackPosition
  }

  /** Begins a message; positions come in order. */
  begin(position: number): void {
    this.#begun.push(position)
  }

  /** True when `ackPosition` has changed. */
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
