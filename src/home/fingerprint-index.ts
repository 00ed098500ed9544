/**
 * Says in memory that an id is new, or in which places on disk it may be.
 *
 * Nearly every id that comes is new, and a home may remember a billion. So memory has
 * only a fingerprint of each, 40 bits of a hash, with the number of its *place*: some
 * thousand ids or more that are stored together. Whoever gets a place compares the id
 * there. A new id gets a place by mistake once in 2^40 / n times.
 *
 * A lookup reads one bucket and one slot, whatever the size:
 *
 *   10 bits of the fingerprint choose one of 1,024 parts, so that no rebuild takes long;
 *   a part keeps the other 30 bits and the place in about 5 bytes (fingerprint-shard.ts).
 */
import { crc32 } from 'node:zlib'
import { hash53 } from '../std/hash.ts'
import { FingerprintShard, remainderBits } from './fingerprint-shard.ts'

/** Fingerprints are whole numbers below this. */
export const fingerprintEnd = 2 ** 40

/** Makes the fingerprints of one home. They are stored, so this never changes. Callers do not know the identity, and cannot aim at a collision. */
export function createFingerprinter(identity: string): (id: string) => number {
  const seed = crc32(identity)
  return (id) => {
    const hash = hash53(id, seed)
    return hash - Math.floor(hash / fingerprintEnd) * fingerprintEnd
  }
}

const shardBits = 40 - remainderBits
export const shardCount = 2 ** shardBits
/** Entries that one call of `compact`, `list` or `finish` goes through, about: half a millisecond. */
const stepEntriesMax = 50_000

const noStripe = new Int32Array(0)
const noPlaces: readonly number[] = []

export const shardOf = (fingerprint: number): number => fingerprint & (shardCount - 1)
/** The 8 highest bits come last: pages of version 1 of a home in a file lack them. */
const remainderOf = (high: number, low: number): number => ((low >>> shardBits) << 8) | high
const fingerprintOf = (shard: number, remainder: number): number => (remainder & 0xff) * 2 ** 32 + (remainder >>> 8) * shardCount + shard

/** Takes in what a home remembers, much faster than `add`. It holds as much memory as the index itself. */
export interface BulkLoad {
  /** `high` has the 8 highest bits of the fingerprint, and `low` the others. */
  add(high: number, low: number, place: number): void
  /** After the last `add`, until it returns false: only then is everything found. One call is short. */
  finish(): boolean
}

export class FingerprintIndex {
  readonly #shards = new Array<FingerprintShard | null>(shardCount).fill(null)
  /** Places below it are forgotten. */
  #floor = 0
  #compactAt = 0
  /** Rest and place of each entry of the part that is being rebuilt. */
  #pairs = new Uint32Array(0)

  /** Of memory. */
  get bytes(): number {
    return this.#shards.reduce((sum, shard) => sum + (shard?.bytes ?? 0), this.#pairs.byteLength)
  }

  /** Places are below 2^31, and nearly without gaps: memory grows with the distance from the lowest to the highest. */
  add(fingerprint: number, place: number): void {
    const at = shardOf(fingerprint)
    const shard = this.#shards[at]
    const target = shard == null || shard.isFull ? this.#rebuild(at) : shard
    target.add(remainderOf(fingerprint / 2 ** 32, fingerprint), place)
  }

  /** The places that have an id with this fingerprint, each once; nearly always none. */
  find(fingerprint: number): readonly number[] {
    return this.#shards[shardOf(fingerprint)]?.find(remainderOf(fingerprint / 2 ** 32, fingerprint), this.#floor) ?? noPlaces
  }

  /** Adds the fingerprints of a place to `list`: those in some parts, from `from` on. Returns the next part, at last `shardCount`. */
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

  /** Gives back some memory of what is forgotten, where no new entries have seen to that. False when none is left. */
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

  /** For about so many ids, in so many places that come one after the other. Each part collects them in a stripe, and is rebuilt once. */
  load(ids: number, places: number): BulkLoad {
    // A part gets a little more or less than its share.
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

  /** In a stripe, a negative word is `~place` of the rests behind it. */
  #rebuild(at: number, stripe = noStripe): FingerprintShard {
    // Parts fill alike, and must not all be due at once.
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
