/**
 * A queue from which any item can be deleted in constant time. A `Set` keeps the same order, but each new iterator must
 * first skip the items that were deleted at its front. This class keeps one iterator, which skips them only once.
 */
export class FifoSet<Item extends object> implements Iterable<Item> {
  readonly #items = new Set<Item>()
  #iterator: Iterator<Item, undefined> | null = null
  #first: Item | undefined

  get size(): number {
    return this.#items.size
  }

  get first(): Item | undefined {
    if (this.#first !== undefined || this.#items.size === 0) return this.#first
    this.#iterator ??= this.#items.values()
    this.#first = this.#iterator.next().value
    return this.#first
  }

  add(item: Item): void {
    this.#items.add(item)
  }

  delete(item: Item): void {
    this.#items.delete(item)
    // An iterator that stays behind keeps alive all hash tables that its set has outgrown since.
    if (item === this.#first) this.#first = this.#iterator?.next().value
    if (this.#items.size === 0) this.#iterator = null
  }

  [Symbol.iterator](): Iterator<Item> {
    return this.#items.values()
  }
}
