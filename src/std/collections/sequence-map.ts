/**
 * A map for short-lived entries whose keys are increasing sequence numbers.
 *
 * A plain Map would work, but it burdens the garbage collector. When a Map outgrows its hash table, V8 links the old
 * table to the new one and leaves the old entries in place. Once such a table is in the old generation, all later
 * tables and their entries count as live until the next full collection. At ten thousand requests per second, this cost
 * a quarter of the CPU time of an edge process.
 */
interface Page<T> {
  readonly items: (T | undefined)[]
  count: number
}

/** The number of consecutive keys that the map stores in one array (a page). It is a power of two. */
const pageSize = 256

export class SequenceMap<T extends object> {
  readonly #pages = new Map<number, Page<T>>()
  #size = 0

  get size(): number {
    return this.#size
  }

  get(number: number): T | undefined {
    return this.#pages.get(Math.floor(number / pageSize))?.items[number % pageSize]
  }

  set(number: number, item: T): void {
    const pageIndex = Math.floor(number / pageSize)
    let page = this.#pages.get(pageIndex)
    if (page === undefined) {
      page = { items: new Array<T | undefined>(pageSize).fill(undefined), count: 0 }
      this.#pages.set(pageIndex, page)
    }
    if (page.items[number % pageSize] === undefined) {
      page.count += 1
      this.#size += 1
    }
    page.items[number % pageSize] = item
  }

  remove(number: number): T | undefined {
    const pageIndex = Math.floor(number / pageSize)
    const page = this.#pages.get(pageIndex)
    const item = page?.items[number % pageSize]
    if (page === undefined || item === undefined) return undefined
    page.items[number % pageSize] = undefined
    page.count -= 1
    this.#size -= 1
    if (page.count === 0) this.#pages.delete(pageIndex)
    return item
  }

  clear(): void {
    this.#pages.clear()
    this.#size = 0
  }

  /** Iterates over the items in ascending order of their numbers, provided that the numbers were added in ascending order. */
  *[Symbol.iterator](): Generator<T> {
    for (const { items } of this.#pages.values()) for (const item of items) if (item !== undefined) yield item
  }
}
