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
/** About this many entries are processed by one call of `compact`, `list` or `finish`, in about half a millisecond. */
const stepEntriesMax = 50_000

const noStripe = new Int32Array(0)
const noPlaces: readonly number[] = []

export const shardOf = (fingerprint: number): number => fingerprint & (shardCount - 1)
/** The fingerprint's 8 highest bits go last, because a version 1 SQLite home does not store them on disk. */
const remainderOf = (high: number, low: number): number => ((low >>> shardBits) << 8) | high
const fingerprintOf = (shard: number, remainder: number): number => (remainder & 0xff) * 2 ** 32 + (remainder >>> 8) * shardCount + shard

/** Loads fingerprints much faster than `FingerprintIndex.add`, but uses as much memory as the index itself. */
export interface BulkLoad {
  /** `high` contains the fingerprint's 8 highest bits, and `low` the other 32. */
  add(high: number, low: number, place: number): void
  /** After the last `add`, call this until it returns false. Each call merges a small part. Lookups may miss until then. */
  finish(): boolean
}

export class FingerprintIndex {
  readonly #shards = new Array<FingerprintShard | null>(shardCount).fill(null)
  /** The lowest valid place. Entries with a lower place have expired and are ignored. */
  #floor = 0
  #compactAt = 0
  /** A scratch buffer for a rebuild, with the remainder and the place of each entry. */
  #pairs = new Uint32Array(0)

  get bytes(): number {
    return this.#shards.reduce((sum, shard) => sum + (shard?.bytes ?? 0), this.#pairs.byteLength)
  }

  /** Places must be below 2^31 and nearly consecutive, because memory use grows with their range. */
  add(fingerprint: number, place: number): void {
    const at = shardOf(fingerprint)
    const shard = this.#shards[at]
    const target = shard == null || shard.isFull ? this.#rebuild(at) : shard
    target.add(remainderOf(fingerprint / 2 ** 32, fingerprint), place)
  }

  /** Returns the places that have this fingerprint, without duplicates. The result is nearly always empty. */
  find(fingerprint: number): readonly number[] {
    return this.#shards[shardOf(fingerprint)]?.find(remainderOf(fingerprint / 2 ** 32, fingerprint), this.#floor) ?? noPlaces
  }

  /** Appends the fingerprints of `place` in a few shards, starting at `from`. Returns the next shard, or finally `shardCount`. */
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

  /** Rebuilds some shards that have expired entries, unless an insert has done so. Returns false if nothing is left to free. */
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
   * fingerprints in its own *stripe* of a shared buffer, and is then rebuilt once.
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
        for (let words = 0; finished < shardCount && words < stepEntriesMax;) words += flushStripe(finished++)
        return finished < shardCount
      },
    }
  }

  /** Drops the shard's expired entries, and adds those of `stripe`. There, `~place` precedes the remainders of each place. */
  #rebuild(at: number, stripe = noStripe): FingerprintShard {
    // The shards fill at the same rate. Different thresholds keep them from all needing a rebuild at the same time.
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
