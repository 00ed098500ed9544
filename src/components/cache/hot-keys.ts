/**
 * Finds the most frequently requested keys, in bounded memory. It applies the Space-Saving algorithm ("Efficient
 * computation of frequent and top-k elements", Metwally, Agrawal and El Abbadi, ICDT 2005) to a sample of the gets. All
 * counts are halved periodically, so that keys that are no longer hot get replaced.
 *
 * A key that occurs in more than 1/`max` of the sampled gets is guaranteed to be in the list.
 */
export interface HotKey {
  readonly namespace: string
  readonly key: string
  /** The key's share of recent gets, from 0 to 1. The estimate is never too low, and is too high by at most 1/`hotKeysMax`. */
  readonly share: number
}

/** On average, one in this many gets is sampled. */
export const sampleEvery = 64

const halveAfter = 65_536

export class HotKeys {
  readonly #max: number
  /** Maps a namespace and a key to the key's index in `#names` and `#counts`. */
  readonly #indexes = new Map<string, Map<string, number>>()
  readonly #names: { readonly namespace: string; readonly key: string }[] = []
  /** A separate typed array is fast to scan for the lowest count, which happens whenever an untracked key is sampled. */
  readonly #counts: Uint32Array
  #total = 0

  constructor(max: number) {
    this.#max = max
    this.#counts = new Uint32Array(max)
  }

  record(namespace: string, key: string): void {
    const indexes = this.#indexes.getOrInsertComputed(namespace, () => new Map())
    const index = indexes.get(key) ?? this.#track(indexes, namespace, key)
    this.#counts[index] = (this.#counts[index] as number) + 1
    if (++this.#total >= halveAfter) this.#halve()
  }

  top(count = this.#max): HotKey[] {
    return this.#names
      .map((name, index) => ({ ...name, share: (this.#counts[index] as number) / Math.max(this.#total, 1) }))
      .filter(({ share }) => share > 0)
      .sort((a, b) => b.share - a.share)
      .slice(0, count)
  }

  /** If no counter is free, the new key replaces the key with the lowest count, and inherits that count. */
  #track(indexes: Map<string, number>, namespace: string, key: string): number {
    let index = this.#names.length
    if (index === this.#max) {
      index = 0
      const counts = this.#counts
      for (let other = 1; other < counts.length; other++) {
        if ((counts[other] as number) < (counts[index] as number)) index = other
      }
      const evicted = this.#names[index]
      if (evicted !== undefined) this.#indexes.get(evicted.namespace)?.delete(evicted.key)
    }
    this.#names[index] = { namespace, key }
    indexes.set(key, index)
    return index
  }

  #halve(): void {
    this.#total = Math.floor(this.#total / 2)
    for (let index = 0; index < this.#counts.length; index++) this.#counts[index] = (this.#counts[index] as number) >>> 1
  }
}
