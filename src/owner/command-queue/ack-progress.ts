/**
 * Which messages of a partition are done: the engine wants one position, all up
 * to which is done, while parallel lanes finish in any order.
 */
import { Deque } from '../../std/collections/deque.ts'

export class Progress {
  readonly #begun = new Deque<number>()
  readonly #done = new Set<number>()
  #reached = 0

  /** Messages between the first that is not done and the newest. */
  get span(): number {
    return this.#begun.length
  }

  /** Messages that are done behind one that is not. */
  get doneBehind(): number {
    return this.#done.size
  }

  /** The position up to which everything is done; 0 before the first. */
  get reached(): number {
    return this.#reached
  }

  /** Begins a message; positions come in order. */
  begin(position: number): void {
    this.#begun.push(position)
  }

  /** True when `reached` has changed. */
  finish(position: number): boolean {
    this.#done.add(position)
    const before = this.#reached
    for (let head = this.#begun.peek(); head !== undefined && this.#done.delete(head); head = this.#begun.peek()) {
      this.#reached = head
      this.#begun.shift()
    }
    return this.#reached > before
  }
}
