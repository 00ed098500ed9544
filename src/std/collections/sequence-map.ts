/**
 * Things by number, for numbers that count up and are soon done with.
 *
 * A Map would do, but for the garbage collector: V8 links each table that a Map
 * has outgrown to the next one, and leaves in it what stood there. Once such a
 * table is old, everything that came after it counts as alive until the next full
 * collection. At ten thousand requests a second that was a quarter of the CPU of an edge.
 */
interface Page<T> {
  readonly items: (T | undefined)[]
  count: number
}

/** Numbers of one page: a power of two. */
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

  /** Puts a thing under a number, in the place of what stood there. */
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

  /** Takes out what stands under a number. */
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

  /** In the order in which the numbers count up. */
  *[Symbol.iterator](): Generator<T> {
    for (const { items } of this.#pages.values()) for (const item of items) if (item !== undefined) yield item
  }
}
