/**
 * Version floors prevent a load from restoring a value that a write has invalidated. The version floor of a key is the
 * lowest version that a cached value of the key may have. A write raises the floor, and a floor never decreases. A
 * value below the floor is neither served nor stored, however late its load finishes.
 *
 * This class holds the floors that this process knows. The shared store has its own floors, stored together with each
 * value.
 *
 * Beyond `max` floors, the least recently raised floor is evicted. This is safe for in-flight loads, because each load
 * records the floors that are raised while it runs. One risk remains: a load that starts after the eviction may read
 * from a replica that lags by more than `max` raises.
 */
export class VersionFloors {
  readonly #floors = new Map<string, number>()
  readonly #max: number

  constructor(max: number) {
    this.#max = max
  }

  get(key: string): number {
    return this.#floors.get(key) ?? 0
  }

  /** Returns false if the floor is already at or above `version`. */
  raise(key: string, version: number): boolean {
    const floor = this.#floors.get(key)
    if (floor !== undefined) {
      if (floor >= version) return false
      // Deleting and reinserting the key moves it to the end of the Map, so it is evicted last.
      this.#floors.delete(key)
    } else if (this.#floors.size >= this.#max) {
      const oldest = this.#floors.keys().next()
      if (oldest.done !== true) this.#floors.delete(oldest.value)
    }
    this.#floors.set(key, version)
    return true
  }
}
