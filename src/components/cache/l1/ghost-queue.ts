/**
 * The ghost queue of S3-FIFO: it records which keys were evicted recently, and stores only their hashes.
 *
 * It is a hash table with one entry per slot. Each slot holds a hash and the sequence number of the eviction that wrote
 * it. A slot is valid only while its number is among the last `span` evictions, so old entries never need to be
 * removed. If two hashes collide in a slot, the older hash is overwritten. With two slots per recorded key, this does
 * not noticeably affect the hit rate.
 */
export class GhostQueue {
  #hashes: Uint32Array
  #evictionNumbers: Uint32Array
  #mask: number
  #evictions = 0

  constructor(slots = 1024) {
    const size = 2 ** Math.ceil(Math.log2(Math.max(slots, 16)))
    this.#hashes = new Uint32Array(size)
    this.#evictionNumbers = new Uint32Array(size)
    this.#mask = size - 1
  }

  add(hash: number, span: number): void {
    if (span * 2 > this.#hashes.length && this.#hashes.length < slotsMax) this.#grow(span * 2)
    this.#evictions++
    if (this.#evictions === 0xffff_ffff) this.clear()
    const slot = hash & this.#mask
    this.#hashes[slot] = hash
    this.#evictionNumbers[slot] = this.#evictions
  }

  /** Returns true if the key is among the last `span` evictions, and then forgets the key. */
  take(hash: number, span: number): boolean {
    const slot = hash & this.#mask
    const number = this.#evictionNumbers[slot] ?? 0
    if (number === 0 || this.#hashes[slot] !== hash || this.#evictions - number >= span) return false
    this.#evictionNumbers[slot] = 0
    return true
  }

  clear(): void {
    this.#evictionNumbers.fill(0)
    this.#evictions = 1
  }

  #grow(slots: number): void {
    const hashes = this.#hashes
    const numbers = this.#evictionNumbers
    const size = Math.min(slotsMax, 2 ** Math.ceil(Math.log2(slots)))
    this.#hashes = new Uint32Array(size)
    this.#evictionNumbers = new Uint32Array(size)
    this.#mask = size - 1
    for (let old = 0; old < hashes.length; old++) {
      const number = numbers[old] ?? 0
      if (number === 0) continue
      const hash = hashes[old] ?? 0
      this.#hashes[hash & this.#mask] = hash
      this.#evictionNumbers[hash & this.#mask] = number
    }
  }
}

/** This many hash table slots take 32 MiB, and are enough to record two million evicted keys. */
const slotsMax = 2 ** 22
