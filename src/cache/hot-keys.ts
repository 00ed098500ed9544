/**
 * Which keys are asked for most, in bounded memory: Space-Saving ("Efficient
 * computation of frequent and top-k elements", Metwally, Agrawal and El Abbadi,
 * ICDT 2005) over a sample of the gets, halved from time to time so that what
 * was hot yesterday makes room.
 *
 * A key that is asked for in more than one of `max` sampled gets is in the list
 * for certain.
 */
export interface HotKey {
  readonly namespace: string
  readonly key: string
  /** Its share of the gets of late, from 0 to 1; never too low, too high by at most 1 in `max`. */
  readonly share: number
}

/** Every so many gets, one is counted. */
export const sampleEvery = 64

/** After this many counted gets all counts are halved. */
const halveAfter = 65_536

export class HotKeys {
  readonly #max: number
  /** Namespace → key → place in the lists below. */
  readonly #indexes = new Map<string, Map<string, number>>()
  readonly #names: { readonly namespace: string; readonly key: string }[] = []
  /** In a list of its own, since the least of them is looked for at every key that is not followed. */
  readonly #counts: Uint32Array
  #total = 0

  constructor(max: number) {
    this.#max = max
    this.#counts = new Uint32Array(max)
  }

  note(namespace: string, key: string): void {
    let indexes = this.#indexes.get(namespace)
    if (indexes === undefined) {
      indexes = new Map()
      this.#indexes.set(namespace, indexes)
    }
    const index = indexes.get(key) ?? this.#track(indexes, namespace, key)
    this.#counts[index] = (this.#counts[index] as number) + 1
    if (++this.#total >= halveAfter) this.#halve()
  }

  /** The hottest first. */
  top(count = this.#max): HotKey[] {
    return this.#names
      .map((name, index) => ({ ...name, share: (this.#counts[index] as number) / Math.max(this.#total, 1) }))
      .filter(({ share }) => share > 0)
      .sort((a, b) => b.share - a.share)
      .slice(0, count)
  }

  /** Takes a free place, or that of the least counted key, whose count the newcomer inherits. */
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
