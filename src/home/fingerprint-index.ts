/**
 * An in-memory index that shows either that a command id is new, or where on disk the id may be stored.
 *
 * Nearly every incoming id is new, and a home may store a billion ids. The index therefore holds only a fingerprint of
 * each id (40 bits of a hash) and the number of its *place*. A place is a group of several thousand or more ids that
 * are stored together on disk. If a lookup returns a place, the caller compares the full id there. With n stored ids, a
 * new id gets a false match once in 2^40 / n lookups.
 *
 * A lookup reads one bucket and one hash slot, regardless of the size of the index:
 * - 10 bits of the fingerprint select one of 1,024 shards. Small shards keep each rebuild short.
 * - The shard stores the other 30 bits (the *remainder*) and the place in about 5 bytes (see fingerprint-shard.ts).
 */
import { crc32 } from 'node:zlib'
import { hash53 } from '../std/hash.ts'
import { FingerprintShard, remainderBits } from './fingerprint-shard.ts'

/** The exclusive upper bound of a fingerprint. Fingerprints are non-negative integers. */
export const fingerprintEnd = 2 ** 40

/**
 * Returns the function that computes the id fingerprints for one home. Fingerprints are stored on disk, so the
 * algorithm must never change. The hash is seeded with home's identity, which clients do not know, so clients cannot
 * craft collisions.
 */
export function createFingerprinter(identity: string): (id: string) => number {
  const seed = crc32(identity)
  return (id) => {
    const hash = hash53(id, seed)
    return hash - Math.floor(hash / fingerprintEnd) * fingerprintEnd
  }
}

const shardBits = 40 - remainderBits
export const shardCount = 2 ** shardBits
/** The approximate number of entries that one call of `compact`, `list` or `finish` processes. This takes about half a millisecond. */
const stepEntriesMax = 50_000

const noStripe = new Int32Array(0)
const noPlaces: readonly number[] = []

export const shardOf = (fingerprint: number): number => fingerprint & (shardCount - 1)
/**
 * Returns the 30 bits of a fingerprint that a shard stores. The fingerprint's 8 highest bits go last, because the id
 * pages of a version 1 SQLite home do not have these bits.
 */
const remainderOf = (high: number, low: number): number => ((low >>> shardBits) << 8) | high
const fingerprintOf = (shard: number, remainder: number): number => (remainder & 0xff) * 2 ** 32 + (remainder >>> 8) * shardCount + shard

/**
 * Loads home's stored fingerprints into the index, much faster than `FingerprintIndex.add`. The loader uses as much
 * memory as the index itself.
 */
export interface BulkLoad {
  /** Adds a fingerprint. `high` contains its 8 highest bits, and `low` contains the other 32 bits. */
  add(high: number, low: number, place: number): void
  /**
   * Does a short step of merging the loaded fingerprints into the index. After the last `add`, call this method
   * repeatedly until it returns false. Lookups may miss fingerprints until then.
   */
  finish(): boolean
}

export class FingerprintIndex {
  readonly #shards = new Array<FingerprintShard | null>(shardCount).fill(null)
  /** The lowest place (group of stored ids) that is still valid. Entries with a lower place number have expired and are ignored. */
  #floor = 0
  #compactAt = 0
  /** A scratch buffer with the fingerprint remainder and place number of each entry in the shard that is being rebuilt. */
  #pairs = new Uint32Array(0)

  /** The memory that the index uses, in bytes. */
  get bytes(): number {
    return this.#shards.reduce((sum, shard) => sum + (shard?.bytes ?? 0), this.#pairs.byteLength)
  }

  /**
   * Adds a fingerprint with the number of the place where its id is stored. Place numbers must be below 2^31 and nearly
   * consecutive, because memory use grows with the range from the lowest to the highest number.
   */
  add(fingerprint: number, place: number): void {
    const at = shardOf(fingerprint)
    const shard = this.#shards[at]
    const target = shard == null || shard.isFull ? this.#rebuild(at) : shard
    target.add(remainderOf(fingerprint / 2 ** 32, fingerprint), place)
  }

  /** Returns the distinct places on disk that contain an id with this fingerprint. The result is nearly always empty. */
  find(fingerprint: number): readonly number[] {
    return this.#shards[shardOf(fingerprint)]?.find(remainderOf(fingerprint / 2 ** 32, fingerprint), this.#floor) ?? noPlaces
  }

  /**
   * Appends the fingerprints of the ids in `place` to `list`. One call scans only a few shards, starting at shard
   * `from`. Returns the next shard to scan, or `shardCount` when all shards are done.
   */
  list(place: number, from: number, list: number[]): number {
    let at = from
    for (let entries = 0; at < shardCount && entries < stepEntriesMax; at++) {
      const shard = this.#shards[at]
      if (shard == null) continue
      entries += shard.size
      const pairs = this.#pairsFor(shard.size)
      for (let word = 0, end = shard.copyTo(pairs, place); word < end; word += 2)
        if (pairs[word + 1] === place) list.push(fingerprintOf(at, pairs[word] as number))
    }
    return at
  }

  dropBelow(place: number): void {
    this.#floor = Math.max(this.#floor, place)
  }

  /**
   * Frees some of the memory of expired entries, in shards that inserts have not already caused to be rebuilt. Returns
   * false if nothing is left to free.
   */
  compact(): boolean {
    for (let [visited, entries] = [0, 0]; visited < shardCount; visited++) {
      if (entries >= stepEntriesMax) return true
      const at = this.#compactAt
      this.#compactAt = (at + 1) % shardCount
      const shard = this.#shards[at]
      if (shard?.isStale(this.#floor) !== true) continue
      entries += shard.size
      this.#rebuild(at)
    }
    return false
  }

  /**
   * Starts a bulk load of about `ids` fingerprints from `places` consecutive places. Each shard collects its
   * fingerprints in its own section (stripe) of a shared buffer, and is then rebuilt once.
   */
  load(ids: number, places: number): BulkLoad {
    // Add a margin, because a shard may get slightly more than the average number of fingerprints.
    const width = Math.ceil((ids / shardCount) * 1.02 + Math.min(places, ids / shardCount)) + 16
    const stripes = new Int32Array(width * shardCount)
    const used = new Int32Array(shardCount)
    const lastPlaces = new Int32Array(shardCount).fill(-1)
    const flushStripe = (at: number): number => {
      const words = used[at] as number
      if (words > 0) this.#rebuild(at, stripes.subarray(at * width, at * width + words))
      used[at] = 0
      lastPlaces[at] = -1
      return words
    }
    let finished = 0
    return {
      add: (high, low, place) => {
        const at = shardOf(low)
        if ((used[at] as number) + 2 > width) flushStripe(at)
        let next = used[at] as number
        if (lastPlaces[at] !== place) stripes[at * width + next++] = ~place
        lastPlaces[at] = place
        stripes[at * width + next] = remainderOf(high, low)
        used[at] = next + 1
      },
      finish: () => {
        for (let words = 0; finished < shardCount && words < stepEntriesMax; ) words += flushStripe(finished++)
        return finished < shardCount
      },
    }
  }

  /**
   * Rebuilds a shard, dropping expired entries and adding the bulk-loaded entries in `stripe`. A negative word in
   * `stripe` is `~place`, and gives the place of the fingerprint remainders that follow it.
   */
  #rebuild(at: number, stripe = noStripe): FingerprintShard {
    // Shards fill at the same rate. Give each shard a different threshold so that they do not all need a rebuild at the same time.
    const shard = this.#shards[at] ?? new FingerprintShard(1 + at / shardCount / 3)
    this.#shards[at] = shard
    const [pairs, floor] = [this.#pairsFor(shard.size + stripe.length), this.#floor]
    let next = shard.copyTo(pairs, floor)
    for (let word = 0, place = 0; word < stripe.length; word++) {
      const value = stripe[word] as number
      if (value < 0) place = ~value
      else if (place >= floor) {
        pairs[next++] = value
        pairs[next++] = place
      }
    }
    shard.fill(pairs, next)
    return shard
  }

  #pairsFor(entries: number): Uint32Array {
    const needed = entries * 2
    if (this.#pairs.length < needed || this.#pairs.length > 1_024 + needed * 4) this.#pairs = new Uint32Array(Math.ceil(needed * 1.25))
    return this.#pairs
  }
}
