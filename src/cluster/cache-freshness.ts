/**
 * Keeps the cached query results of a node up to date with home. Before the node returns a cached result, it reads from
 * home which results later batches have invalidated. One read serves all queries that arrived before the read was sent.
 *
 * A batch over several databases commits in home before the other databases show it. Until they do, every read of the
 * invalidations includes that batch's keys (`home/postgres/unfinished-batches.ts`).
 *
 * The owner reads the invalidations only once, after it takes over. From then on it drops the results that its own
 * batches invalidate. This is safe as long as the node is certain that it is still the owner. Other nodes take over
 * only after the owner has sent no heartbeat for longer than `ownershipCertainMs`.
 *
 * While a machine sleeps, its monotonic clock stops and its wall clock keeps running. So ownership is certain only
 * while the last heartbeat is recent on both clocks.
 *
 * After a failover of home's database server, the owner reads the invalidations once more, because its cached results
 * may match neither the old server nor the new one.
 */
import type { ObservedBatch, SharedHome } from '../home/cluster-contract.ts'
import type { QueryService } from '../owner/queries/query-service.ts'
import { type Moment, msSince } from './home-response-age.ts'
import { Coalescer } from '../std/async/coalescer.ts'

/** Every other node waits longer than this after a heartbeat before it takes over. */
const ownershipCertainMs = 500

export class CacheFreshness {
  /** The last batch whose invalidations have been applied to the cache. */
  #knownBatch: ObservedBatch | null = null
  #lastOwnedBatch: ObservedBatch | null = null
  readonly #home: Pick<SharedHome, 'invalidatedSince'>
  #refreshes: Coalescer | null = null
  /** When this node was last confirmed as the owner. Null if it is not the owner. */
  #ownedAt: Moment | null = null

  constructor(home: Pick<SharedHome, 'invalidatedSince'>) {
    this.#home = home
  }

  get knownBatch(): number {
    return this.#knownBatch?.batch ?? 0
  }

  /** This node was the owner at the time `at`, and `seen` was then the last batch in home. */
  confirmOwnership(at: Moment, seen: ObservedBatch): void {
    this.#lastOwnedBatch = seen
    this.#ownedAt = at
  }

  markNotOwner(): void {
    this.#ownedAt = null
  }

  /**
   * After a clean handover, the cache has dropped every result that this node's batches invalidated. If the node loses
   * ownership instead, the invalidations of its last batch may not have been applied.
   */
  markHandedOver(): void {
    this.#knownBatch = this.#lastOwnedBatch ?? this.#knownBatch
    this.#lastOwnedBatch = null
  }

  get isOwnershipCertain(): boolean {
    return this.#ownedAt !== null && msSince(this.#ownedAt) < ownershipCertainMs
  }

  /** Resolves when the cache has dropped all results that are stale now. Returns null if the cache is known to have none. */
  refresh(queries: QueryService): Promise<void> | null {
    const isSameServer = this.#knownBatch?.server === this.#lastOwnedBatch?.server
    this.#refreshes ??= new Coalescer(() => this.#invalidateStale(queries))
    return this.isOwnershipCertain && isSameServer ? null : this.#refreshes.run()
  }

  async #invalidateStale(queries: QueryService): Promise<void> {
    const { seen, keys } = await this.#home.invalidatedSince(this.#knownBatch)
    if (keys === null) await queries.clear()
    else await queries.invalidate(new Set(keys))
    this.#knownBatch = seen
  }
}
