/**
 * A map for short-lived entries in a long-lived object, such as the calls that wait for a response. A plain `Map` or `Set`
 * would keep deleted entries in memory until a full collection (see `sequence-map.ts`). This map prevents that for
 * any kind of key: it regularly moves its entries to a new `Map`, which starts in the young generation.
 */
export class InFlightMap<Key, Value> {
  #map = new Map<Key, Value>()
  #insertions = 0

  get size(): number {
    return this.#map.size
  }

  get(key: Key): Value | undefined {
    return this.#map.get(key)
  }

  set(key: Key, value: Value): void {
    // The interval grows with the size, so that the copy takes constant time per insertion.
    if (++this.#insertions > 64 + 8 * this.#map.size) [this.#map, this.#insertions] = [new Map(this.#map), 0]
    this.#map.set(key, value)
  }

  delete(key: Key): boolean {
    return this.#map.delete(key)
  }

  clear(): void {
    this.#map.clear()
  }

  keys(): Key[] {
    return [...this.#map.keys()]
  }

  /** Yields the values in the order of insertion. Entries may be added and deleted meanwhile, but an added entry may be missed. */
  *values(): Generator<Value> {
    for (const key of this.#map.keys()) if (this.#map.has(key)) yield this.#map.get(key) as Value
  }
}
