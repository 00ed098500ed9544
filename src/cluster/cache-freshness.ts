/**
 * Keeps the cached answers of a node no older than home: before one is given,
 * home is asked what later batches made old. One question serves all queries that
 * came before it was sent.
 *
 * The owner knows that itself, since it drops what its own batches make old, and
 * has asked once after it took home. That holds as long as it is sure to be the
 * owner: others take its place only when it gave no sign for longer than `sureMs`.
 * While the machine sleeps the monotonic clock stands still, and the other one goes on:
 * the owner is sure only as long as both say so. When another server has taken the place
 * of the one that home was on, it asks once more: what it has cached may be of neither.
 */
import type { SeenBatch, SharedHome } from '../home/cluster-contract.ts'
import type { Queries } from '../owner/queries/queries.ts'
import { type Moment, msSince } from './response-age.ts'
import { Rounds } from '../std/async/coalescer.ts'

/** How long after a sign of life an owner is sure, in milliseconds: less than anybody waits before taking its place. */
const sureMs = 500

export class Freshness {
  /** The last batch that the cache knows of. */
  #known: SeenBatch | null = null
  /** The last batch that was seen in home while this node owned it. */
  #owned: SeenBatch | null = null
  readonly #home: Pick<SharedHome, 'stale'>
  #questions: Rounds | null = null
  /** When this node was last known to be the owner; null when it is none. */
  #ownedAt: Moment | null = null

  constructor(home: Pick<SharedHome, 'stale'>) {
    this.#home = home
  }

  get known(): number {
    return this.#known?.batch ?? 0
  }

  /** This node was the owner at this time, and home had this batch. */
  owned(at: Moment, seen: SeenBatch): void {
    this.#owned = seen
    this.#ownedAt = at
  }

  /** It is the owner no more. */
  disowned(): void {
    this.#ownedAt = null
  }

  /** The owner has ended in order: its cache has dropped what its batches made old. After a loss nobody knows that of the last one. */
  ended(): void {
    this.#known = this.#owned ?? this.#known
    this.#owned = null
  }

  /** Whether nobody can have taken the place of this owner. */
  get isSure(): boolean {
    return this.#ownedAt !== null && msSince(this.#ownedAt) < sureMs
  }

  /** Resolves when the cache has dropped what is old now; null when it has nothing old. */
  current(queries: Queries): Promise<void> | null {
    const isSameServer = this.#known?.server === this.#owned?.server
    this.#questions ??= new Rounds(() => this.#drop(queries))
    return this.isSure && isSameServer ? null : this.#questions.next()
  }

  async #drop(queries: Queries): Promise<void> {
    const { seen, keys } = await this.#home.stale(this.#known)
    if (keys === null) await queries.clear()
    else await queries.drop(new Set(keys))
    this.#known = seen
  }
}
