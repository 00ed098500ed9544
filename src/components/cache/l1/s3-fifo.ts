/**
 * The eviction policy of the in-process tier (L1): S3-FIFO ("FIFO queues are all you need for cache eviction", Yang,
 * Zhang, Qiu, Yue and Rashmi, SOSP 2023, section 4).
 *
 * A new entry goes into the small queue, which has a tenth of the capacity. If the entry is requested again while it is
 * there, it is promoted to the main queue. Otherwise it is evicted, and its key is recorded in the ghost queue. A key
 * that is added again while it is in the ghost queue goes directly to the main queue. The main queue reinserts an entry
 * once for each hit, at most three times. As a result, a scan passes through the small queue and never reaches the main
 * queue. A hit only increments a small counter, and modifies no list.
 *
 * There are two differences from the paper, both chosen by measuring the hit rate:
 * - One hit is enough for promotion to the main queue, instead of two.
 * - The policy adapts when the set of hot keys changes, which leaves the main queue full of formerly hot entries. Such
 *   a shift shows as a jump in the promotion rate from the small queue. For a while after the jump, the main queue
 *   reinserts an entry only once, the small queue gets twice its share, and ghost records are retained four times as
 *   long.
 *
 * Invariant: after every call, the totals of bytes and entries match the nodes in the queues, and neither total exceeds
 * its limit.
 */
import { GhostQueue } from './ghost-queue.ts'

/** Only `S3Fifo` writes these fields, except for `frequency`. */
export abstract class QueueNode {
  /** The size of the entry, in bytes. */
  size: number
  /** A 32-bit hash of the key, for the ghost queue. */
  readonly hash: number
  /** Each hit adds one, up to `frequencyMax`. The policy decrements or resets the count when it examines the entry. */
  frequency = 0
  queue: Queue | null = null
  newer: QueueNode | null = null
  older: QueueNode | null = null

  constructor(hash: number, size: number) {
    this.hash = hash
    this.size = size
  }
}

export const frequencyMax = 3

interface Queue {
  newest: QueueNode | null
  oldest: QueueNode | null
  bytes: number
  entries: number
}

export interface Bounds {
  readonly bytesMax: number
  readonly entriesMax: number
}

/** A tenth gives the best results on the traces in the paper. */
const smallShare = 0.1

/** The windows of the two moving averages of the promotion rate, in entries that leave the small queue. */
const recentWindow = 1_000
const baselineWindow = 20_000
/**
 * A shift is detected when the recent promotion rate exceeds the baseline by this fraction, and by `shiftDeviationsMin`
 * standard deviations. The check starts only when the baseline has enough samples.
 */
const shiftRiseMin = 0.3
const shiftDeviationsMin = 5
const baselineSamplesMin = baselineWindow / 10
/** These parameters apply after a shift, until the newly added entries reach `shiftDurationShare` of all entries. */
const shiftSmallShare = 0.2
const shiftGhostFactor = 4
const shiftDurationShare = 0.3

export class S3Fifo<Node extends QueueNode> {
  readonly bounds: Bounds
  readonly #small: Queue = { newest: null, oldest: null, bytes: 0, entries: 0 }
  readonly #main: Queue = { newest: null, oldest: null, bytes: 0, entries: 0 }
  readonly #ghost = new GhostQueue()
  readonly #onEvict: (node: Node) => void
  #addedCount = 0
  #smallExitCount = 0
  #recentPromotionRate = 0
  #baselinePromotionRate = 0
  #shiftUntil = 0

  constructor(bounds: Bounds, onEvict: (node: Node) => void) {
    this.bounds = bounds
    this.#onEvict = onEvict
  }

  get bytes(): number {
    return this.#small.bytes + this.#main.bytes
  }

  get entries(): number {
    return this.#small.entries + this.#main.entries
  }

  /** The size limit for one entry, in bytes. A larger entry would evict too many other entries. */
  get sizeMax(): number {
    return this.bounds.bytesMax / 4
  }

  /** Adds a node that is in no queue yet, and evicts until the limits are met. Returns false if the node is too large. */
  add(node: Node): boolean {
    if (node.size > this.sizeMax) return false
    node.frequency = 0
    this.#addedCount++
    push(this.#ghost.take(node.hash, this.#ghostSpan()) ? this.#main : this.#small, node)
    while (this.bytes > this.bounds.bytesMax || this.entries > this.bounds.entriesMax) this.#evict()
    return true
  }

  /**
   * Lets a reloaded value keep its access count and its position. If the new node is too large, returns false, and
   * neither node remains in a queue.
   */
  replace(old: Node, node: Node): boolean {
    const queue = old.queue
    if (queue === null || node.size > this.sizeMax) {
      this.remove(old)
      return this.add(node)
    }
    node.frequency = old.frequency
    node.queue = queue
    node.newer = old.newer
    node.older = old.older
    if (node.newer === null) queue.newest = node
    else node.newer.older = node
    if (node.older === null) queue.oldest = node
    else node.older.newer = node
    queue.bytes += node.size - old.size
    old.queue = null
    old.newer = null
    old.older = null
    while (this.bytes > this.bounds.bytesMax) this.#evict()
    return true
  }

  /** Removes a node without evicting it. If it was in the main queue and its key is added again soon, it returns there. */
  remove(node: Node): void {
    if (node.queue === null) return
    if (node.queue === this.#main) this.#ghost.add(node.hash, this.#ghostSpan())
    unlink(node.queue, node)
  }

  /** Iterates over the main queue and then the small queue, each from the newest entry to the oldest. */
  *nodes(): Generator<Node> {
    for (const queue of [this.#main, this.#small]) {
      for (let node = queue.newest; node !== null; node = node.older) yield node as Node
    }
  }

  /** The ghost queue retains as many keys as the main queue has entries, and at least as many as the small queue. */
  #ghostSpan(): number {
    return Math.max(this.#main.entries * (this.#isHotSetShifting ? shiftGhostFactor : 1), this.#small.entries, 16)
  }

  #evict(): void {
    const small = this.#small
    const share = this.#isHotSetShifting ? shiftSmallShare : smallShare
    const isOverShare =
      small.entries > 0 && (small.bytes >= this.bounds.bytesMax * share || small.entries >= this.bounds.entriesMax * share)
    if (isOverShare || this.#main.entries === 0) this.#evictSmall()
    else this.#evictMain()
  }

  #evictSmall(): void {
    const node = this.#small.oldest as QueueNode
    unlink(this.#small, node)
    this.#recordSmallExit(node.frequency > 0)
    if (node.frequency > 0) {
      node.frequency = 0
      push(this.#main, node)
      return
    }
    this.#ghost.add(node.hash, this.#ghostSpan())
    this.#drop(node)
  }

  #evictMain(): void {
    const node = this.#main.oldest as QueueNode
    unlink(this.#main, node)
    if (node.frequency > 0) {
      node.frequency = this.#isHotSetShifting ? 0 : node.frequency - 1
      push(this.#main, node)
      return
    }
    this.#drop(node)
  }

  get #isHotSetShifting(): boolean {
    return this.#addedCount <= this.#shiftUntil
  }

  #recordSmallExit(toMain: boolean): void {
    this.#smallExitCount++
    const sample = toMain ? 1 : 0
    this.#recentPromotionRate += (sample - this.#recentPromotionRate) / Math.min(this.#smallExitCount, recentWindow)
    this.#baselinePromotionRate += (sample - this.#baselinePromotionRate) / Math.min(this.#smallExitCount, baselineWindow)
    if (this.#smallExitCount <= baselineSamplesMin) return
    const rise = this.#recentPromotionRate - this.#baselinePromotionRate
    const standardDeviation = Math.sqrt((this.#baselinePromotionRate * (1 - this.#baselinePromotionRate)) / (2 * recentWindow))
    if (rise > this.#baselinePromotionRate * shiftRiseMin && rise > standardDeviation * shiftDeviationsMin)
      this.#shiftUntil = this.#addedCount + shiftDurationShare * this.entries
  }

  #drop(node: QueueNode): void {
    this.#onEvict(node as Node)
  }
}

function push(queue: Queue, node: QueueNode): void {
  node.queue = queue
  node.newer = null
  node.older = queue.newest
  if (queue.newest === null) queue.oldest = node
  else queue.newest.newer = node
  queue.newest = node
  queue.bytes += node.size
  queue.entries++
}

function unlink(queue: Queue, node: QueueNode): void {
  if (node.newer === null) queue.newest = node.older
  else node.newer.older = node.older
  if (node.older === null) queue.oldest = node.newer
  else node.older.newer = node.newer
  node.queue = null
  node.newer = null
  node.older = null
  queue.bytes -= node.size
  queue.entries--
}
