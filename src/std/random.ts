/**
 * A seeded random number generator. The same seed produces the same numbers on every machine, so that results can be
 * reproduced. Do not use it for secrets.
 *
 * The algorithm is xoshiro128** (Blackman and Vigna, 2018), seeded by splitmix32.
 */
export interface Random {
  readonly seed: number
  /** Returns a random number from 0 up to, but not including, 1. */
  next(): number
  /** Returns a random integer from 0 up to, but not including, `bound`. */
  int(bound: number): number
  /** Returns a random integer from `low` to `high`, inclusive. */
  between(low: number, high: number): number
  /** Returns a random item. Throws a RangeError if `items` is empty. */
  pick<T>(items: readonly T[]): T
  /**
   * Returns a random integer from 0 up to, but not including, `bound`, following Zipf's law. The probability of k is
   * proportional to 1 / (k + 1), so a few values are frequent and most are rare.
   */
  zipf(bound: number): number
  /** Returns true with the given probability. */
  chance(probability: number): boolean
  /** Returns a copy of the items in random order. The input array is not modified. */
  shuffle<T>(items: readonly T[]): T[]
  /**
   * Returns an independent generator that depends only on this generator's seed and on `name`. Drawing numbers from one
   * generator does not change the sequence of another.
   */
  fork(name: string): Random
}

export function createRandom(seed: number): Random {
  const start = splitmix32(seed)
  let a = start()
  let b = start()
  let c = start()
  let d = start()

  const word = (): number => {
    const result = Math.imul(rotate(Math.imul(b, 5), 7), 9) >>> 0
    const t = b << 9
    c ^= a
    d ^= b
    b ^= c
    a ^= d
    c ^= t
    d = rotate(d, 11)
    return result
  }

  const zipfTables = new Map<number, Float64Array>()

  const random: Random = {
    seed,
    // Use 53 random bits, so that `int` can return every value even for a large bound.
    next: () => ((word() >>> 5) * 0x4000000 + (word() >>> 6)) / 2 ** 53,
    int(bound) {
      if (!Number.isSafeInteger(bound) || bound < 1) throw new RangeError(`int() needs a whole number from 1, not ${bound}`)
      return Math.floor(random.next() * bound)
    },
    between: (low, high) => low + random.int(high - low + 1),
    pick(items) {
      if (items.length === 0) throw new RangeError('pick() needs at least one item')
      return items[random.int(items.length)] as (typeof items)[number]
    },
    zipf(bound) {
      const table = zipfTables.get(bound) ?? createZipfTable(bound)
      if (zipfTables.size < zipfTablesMax) zipfTables.set(bound, table)
      const wanted = random.next() * (table[bound - 1] as number)
      let low = 0
      let high = bound - 1
      while (low < high) {
        const middle = (low + high) >>> 1
        if ((table[middle] as number) <= wanted) low = middle + 1
        else high = middle
      }
      return low
    },
    chance: (probability) => random.next() < probability,
    shuffle(items) {
      const copy = [...items]
      for (let i = copy.length - 1; i > 0; i--) {
        const j = random.int(i + 1)
        const held = copy[i] as (typeof items)[number]
        copy[i] = copy[j] as (typeof items)[number]
        copy[j] = held
      }
      return copy
    },
    fork: (name) => createRandom((seed ^ hash(name)) >>> 0),
  }
  return random
}

const zipfTablesMax = 16

/** Returns the cumulative weights of the Zipf distribution. Entry k is the sum of 1 / (i + 1) for i from 0 to k. */
function createZipfTable(bound: number): Float64Array {
  if (!Number.isSafeInteger(bound) || bound < 1 || bound > 10_000_000)
    throw new RangeError(`zipf() needs a whole number from 1 to 10,000,000, not ${bound}`)
  const sums = new Float64Array(bound)
  let total = 0
  for (let k = 0; k < bound; k++) sums[k] = total += 1 / (k + 1)
  return sums
}

function rotate(value: number, bits: number): number {
  return (value << bits) | (value >>> (32 - bits))
}

function splitmix32(seed: number): () => number {
  // Mix in the upper bits, so that they are not lost if the seed has more than 32 bits.
  let state = (seed ^ Math.floor(seed / 2 ** 32)) | 0
  return () => {
    state = (state + 0x9e3779b9) | 0
    let mixed = Math.imul(state ^ (state >>> 16), 0x21f0aaad)
    mixed = Math.imul(mixed ^ (mixed >>> 15), 0x735a2d97)
    return (mixed ^ (mixed >>> 15)) >>> 0
  }
}

/** Returns the 32-bit FNV-1a hash of a text. */
function hash(text: string): number {
  let value = 0x811c9dc5
  for (let i = 0; i < text.length; i++) value = Math.imul(value ^ text.charCodeAt(i), 0x01000193)
  return value >>> 0
}
