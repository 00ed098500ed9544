/**
 * An in-memory hash table that maps the ids of waiting commands to their rows. It uses open addressing with linear
 * probing.
 *
 * Ids arrive in random order, so a b-tree over them touches one page per id. With a unique index on disk, rows are
 * written at a tenth of the speed of a plain append. This table takes 12 bytes per slot, and is at most two thirds
 * full. Two ids may have the same hash, so a lookup returns every row with that hash, and the caller compares the ids.
 *
 * The table is split into shards that grow and shrink independently, because a rebuild blocks the event loop.
 */
const empty = 0
const removed = -1
const noRows: readonly number[] = []

/** The high bits of a hash select the shard, and the low bits select the slot. */
const shardBits = 8
const slotsMin = 16

export class IdIndex {
  readonly #shards = Array.from({ length: 2 ** shardBits }, () => new Shard())

  /** `hash` must be an unsigned 32-bit integer. */
  add(hash: number, row: number): void {
    this.#shardOf(hash).add(hash, row)
  }

  /** Usually returns at most one row. */
  find(hash: number): readonly number[] {
    return this.#shardOf(hash).find(hash)
  }

  remove(hash: number, row: number): void {
    this.#shardOf(hash).remove(hash, row)
  }

  #shardOf(hash: number): Shard {
    return this.#shards[hash >>> (32 - shardBits)] as Shard
  }
}

class Shard {
  #hashes = new Uint32Array(slotsMin)
  /** The row number in each slot. Row numbers start at 1. */
  #rows = new Float64Array(slotsMin)
  #live = 0
  /** The number of live entries, plus the tombstones of removed entries. */
  #used = 0

  add(hash: number, row: number): void {
    if ((this.#used + 1) * 3 > this.#rows.length * 2) this.#rebuild()
    this.#put(hash, row)
  }

  find(hash: number): readonly number[] {
    const last = this.#rows.length - 1
    let found: number[] | null = null
    for (let slot = hash & last; this.#rows[slot] !== empty; slot = (slot + 1) & last) {
      if (this.#hashes[slot] !== hash || this.#rows[slot] === removed) continue
      found ??= []
      found.push(this.#rows[slot] as number)
    }
    return found ?? noRows
  }

  remove(hash: number, row: number): void {
    const last = this.#rows.length - 1
    for (let slot = hash & last; this.#rows[slot] !== empty; slot = (slot + 1) & last) {
      if (this.#hashes[slot] !== hash || this.#rows[slot] !== row) continue
      this.#rows[slot] = removed
      this.#live -= 1
      if (this.#rows.length > slotsMin && this.#live * 16 < this.#rows.length) this.#rebuild()
      return
    }
  }

  #put(hash: number, row: number): void {
    const last = this.#rows.length - 1
    let slot = hash & last
    while ((this.#rows[slot] as number) > empty) slot = (slot + 1) & last
    if (this.#rows[slot] === empty) this.#used += 1
    this.#hashes[slot] = hash
    this.#rows[slot] = row
    this.#live += 1
  }

  #rebuild(): void {
    const [hashes, rows] = [this.#hashes, this.#rows]
    let slots = slotsMin
    while (slots < (this.#live * 5) / 2) slots *= 2
    this.#hashes = new Uint32Array(slots)
    this.#rows = new Float64Array(slots)
    this.#live = 0
    this.#used = 0
    for (let slot = 0; slot < rows.length; slot++) {
      if ((rows[slot] as number) > empty) this.#put(hashes[slot] as number, rows[slot] as number)
    }
  }
}
