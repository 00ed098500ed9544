/**
 * Keeps the cached answers of a node no older than home: before one is given,
 * home is asked what later batches made old. One question serves all queries that
 * came before it was sent.
 *
 * The owner knows that itself, since it drops what its own batches make old, and
 * has asked once after it took home. That holds as long as it is sure to be the
 * owner: others take its place only when it gave no sign for longer than `ownershipCertainMs`.
 * While the machine sleeps the monotonic clock stands still, and the other one goes on:
 * the owner is sure only as long as both say so. When another server has taken the place
 * of the one that home was on, it asks once more: what it has cached may be of neither.
 */
import type { ObservedBatch, SharedHome } from '../home/cluster-contract.ts'
import type { Queries } from '../owner/queries/queries.ts'
import { type Moment, msSince } from './response-age.ts'
import { Coalescer } from '../std/async/coalescer.ts'

/** How long after a sign of life an owner is sure, in milliseconds: less than anybody waits before taking its place. */
const ownershipCertainMs = 500

export class CacheFreshness {
  /** The last batch that the cache knows of. */
  #knownBatch: ObservedBatch | null = null
  /** The last batch that was seen in home while this node owned it. */
  #lastOwnedBatch: ObservedBatch | null = null
  readonly #home: Pick<SharedHome, 'invalidatedSince'>
  #refreshes: Coalescer | null = null
  /** When this node was last known to be the owner; null when it is none. */
  #ownedAt: Moment | null = null

  constructor(home: Pick<SharedHome, 'invalidatedSince'>) {
    this.#home = home
  }

  get knownBatch(): number {
    return this.#knownBatch?.batch ?? 0
  }

  /** This node was the owner at this time, and home had this batch. */
  confirmOwnership(at: Moment, seen: ObservedBatch): void {
    this.#lastOwnedBatch = seen
    this.#ownedAt = at
  }

  /** It is the owner no more. */
  markNotOwner(): void {
    this.#ownedAt = null
  }

  /** The owner has ended in order: its cache has dropped what its batches made old. After a loss nobody knows that of the last one. */
  markHandedOver(): void {
    this.#knownBatch = this.#lastOwnedBatch ?? this.#knownBatch
    this.#lastOwnedBatch = null
  }

  /** Whether nobody can have taken the place of this owner. */
  get isOwnershipCertain(): boolean {
    return this.#ownedAt !== null && msSince(this.#ownedAt) < ownershipCertainMs
  }

  /** Resolves when the cache has dropped what is old now; null when it has nothing old. */
  refresh(queries: Queries): Promise<void> | null {
    const isSameServer = this.#knownBatch?.server === this.#lastOwnedBatch?.server
    this.#refreshes ??= new Coalescer(() => this.#invalidateStale(queries))
    return this.isOwnershipCertain && isSameServer ? null : this.#refreshes.run()
  }

  async #invalidateStale(queries: Queries): Promise<void> {
    const { seen, keys } = await this.#home.invalidatedSince(this.#knownBatch)
    if (keys === null) await queries.clear()
    else await queries.invalidate(new Set(keys))
    this.#knownBatch = seen
  }
}
