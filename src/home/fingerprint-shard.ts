/**
 * One of the 1,024 shards of the in-memory index of command ids (fingerprint-index.ts). For each id, the shard stores
 * 30 bits of the id's hash (the *remainder*) and the number of its *place*, a group of ids that are stored together on
 * disk.
 *
 * The leading bits of a remainder select a bucket of 8 to 16 entries. An entry has 32 bits: the other bits of the
 * remainder, and the place. When the number of buckets doubles, each entry needs one bit less for the remainder and
 * gains one bit for the place. So an entry takes 4 bytes at every shard size.
 *
 * Buckets are packed without gaps. New entries therefore go into a small hash table after the buckets until the shard
 * is rebuilt. A rebuild also drops the entries of expired places. Everything is stored in one array:
 *
 *   start offset of each bucket, and end of the last bucket | entries | hash slots: remainder + 1, place
 */
export const remainderBits = 30
const remainderEnd = 2 ** remainderBits
const spareBits = 32 - remainderBits
const bucketEntriesMax = 16
/**
 * The hash table has room for at least `pendingMin` entries, and in a large shard for at most `pendingShareMax` of all
 * entries.
 */
const pendingMin = 48
const pendingShareMax = 1 / 12
const slotsLoadMax = 3 / 4
/**
 * Arrays of at least this many bytes are resized in place, by whole memory pages. Allocating new arrays instead would
 * leave about 100 MB of fragmentation in the heap.
 */
const inPlaceBytesMin = 2 * 1024
/** The address space that a resizable array reserves, as a multiple of its initial size. */
const inPlaceGrowthMax = 16

const noPlaces: readonly number[] = []
const bitsFor = (count: number): number => (count <= 1 ? 0 : 32 - Math.clz32(Math.ceil(count) - 1))

let scratch = new Uint32Array(0)

/** Returns a shared buffer, valid until the next call. The shard's own array is resizable, and so several times slower. */
function scratchWords(length: number): Uint32Array {
  if (scratch.length < length) scratch = new Uint32Array(Math.ceil(length * 1.25))
  return scratch.subarray(0, length)
}

export class FingerprintShard {
  readonly #rebuildFactor: number
  #words = new Uint32Array(0)
  #bucketBits = 0
  #count = 0
  /** The lowest place in this shard. Entries store their place as an offset from it. */
  #lowest = 0
  #highest = 0
  #slotsAt = 0
  #slots = 0
  #pending = 0

  /** `rebuildFactor`, at least 1, divides the space for new entries, which causes earlier rebuilds. Call `fill` before adding. */
  constructor(rebuildFactor: number) {
    this.#rebuildFactor = rebuildFactor
  }

  get size(): number {
    return this.#count + this.#pending
  }

  get bytes(): number {
    return this.#words.byteLength
  }

  get isFull(): boolean {
    return this.#pending >= this.#slots * slotsLoadMax
  }

  /** Returns true if so many entries have a place below `floor` that a rebuild is worthwhile. */
  isStale(floor: number): boolean {
    return this.#count > pendingMin && floor - this.#lowest > (this.#highest + 1 - this.#lowest) * pendingShareMax
  }

  add(remainder: number, place: number): void {
    let at = this.#firstSlot(remainder)
    while (this.#words[at] !== 0) at = this.#nextSlot(at)
    this.#words[at] = remainder + 1
    this.#words[at + 1] = place
    this.#pending += 1
  }

  find(remainder: number, floor: number): readonly number[] {
    let found = noPlaces
    const words = this.#words
    const placeBits = this.#bucketBits + spareBits
    const bucket = remainder >>> (remainderBits - this.#bucketBits)
    const wanted = (remainder << placeBits) >>> placeBits
    for (let at = words[bucket] as number, end = words[bucket + 1] as number; at < end; at++) {
      const entry = words[at] as number
      if (entry >>> placeBits === wanted) found = withPlace(found, this.#lowest + (entry & ((1 << placeBits) - 1)), floor)
    }
    for (let at = this.#firstSlot(remainder); words[at] !== 0; at = this.#nextSlot(at))
      if (words[at] === remainder + 1) found = withPlace(found, words[at + 1] as number, floor)
    return found
  }

  /** Copies the remainder and the place of each unexpired entry to `pairs`. Returns the number of words written. */
  copyTo(pairs: Uint32Array, floor: number): number {
    const [words, lowest, slotsAt] = [scratchWords(this.#words.length), this.#lowest, this.#slotsAt]
    words.set(this.#words)
    const placeBits = this.#bucketBits + spareBits
    const placeMask = (1 << placeBits) - 1
    let next = 0
    for (let bucket = 0, at = slotsAt - this.#count; at < slotsAt; bucket++) {
      const head = bucket << (32 - placeBits)
      for (const end = words[bucket + 1] as number; at < end; at++) {
        const entry = words[at] as number
        const place = lowest + (entry & placeMask)
        if (place < floor) continue
        pairs[next++] = head | (entry >>> placeBits)
        pairs[next++] = place
      }
    }
    for (let at = slotsAt; at < slotsAt + this.#slots * 2; at += 2) {
      if (words[at] === 0 || (words[at + 1] as number) < floor) continue
      pairs[next++] = (words[at] as number) - 1
      pairs[next++] = words[at + 1] as number
    }
    return next
  }

  /** Replaces the contents with the entries in the first `length` words of `pairs`, using a counting sort by bucket. */
  fill(pairs: Uint32Array, length: number): void {
    let lowest = length === 0 ? 0 : (pairs[1] as number)
    let highest = lowest
    for (let at = 1; at < length; at += 2) {
      const place = pairs[at] as number
      if (place < lowest) lowest = place
      if (place > highest) highest = place
    }
    const count = length >>> 1
    const bucketBits = Math.max(bitsFor(count / bucketEntriesMax), bitsFor(highest + 1 - lowest) - spareBits)
    const entriesAt = (1 << bucketBits) + 1
    const slots = Math.ceil(Math.max(pendingMin, (count * pendingShareMax) / this.#rebuildFactor) / slotsLoadMax)
    const words = scratchWords(entriesAt + count).fill(0, 0, entriesAt)
    const shift = remainderBits - bucketBits
    for (let at = 0; at < length; at += 2) (words[(pairs[at] as number) >>> shift] as number) += 1
    // Set each bucket's offset to the end of the bucket. The next loop moves the offset back to the start as it fills the bucket.
    for (let bucket = 0, end = entriesAt; bucket < entriesAt; bucket++) {
      end += words[bucket] as number
      words[bucket] = end
    }
    for (let at = 0; at < length; at += 2) {
      const remainder = pairs[at] as number
      words[--(words[remainder >>> shift] as number)] = (remainder << (32 - shift)) | ((pairs[at + 1] as number) - lowest)
    }
    this.#resetWords(entriesAt + count + slots * 2).set(words)
    this.#bucketBits = bucketBits
    this.#count = count
    this.#lowest = lowest
    this.#highest = highest
    this.#slotsAt = entriesAt + count
    this.#slots = slots
    this.#pending = 0
  }

  #resetWords(length: number): Uint32Array {
    const bytes = length * 4
    const before = this.#words.buffer
    const fits = before.resizable && bytes <= before.maxByteLength
    if (fits) before.resize(bytes)
    const buffer = fits ? before : new ArrayBuffer(bytes, bytes < inPlaceBytesMin ? {} : { maxByteLength: bytes * inPlaceGrowthMax })
    this.#words = new Uint32Array(buffer, 0, length).fill(0)
    // Release the old buffer's memory immediately instead of at the next garbage collection.
    if (!fits && before.resizable) before.resize(0)
    return this.#words
  }

  #firstSlot(remainder: number): number {
    return this.#slotsAt + Math.floor((remainder / remainderEnd) * this.#slots) * 2
  }

  #nextSlot(at: number): number {
    return at + 2 === this.#slotsAt + this.#slots * 2 ? this.#slotsAt : at + 2
  }
}

function withPlace(found: readonly number[], place: number, floor: number): readonly number[] {
  return place < floor || found.includes(place) ? found : [...found, place]
}
