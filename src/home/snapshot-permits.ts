/**
 * Decides which queries hold the connections of one database. A holder may itself be waiting for another query, so an
 * idle holder *yields* its connection to a waiting query, by the wound-wait rule (Rosenkrantz, Stearns and Lewis, 1978):
 *
 * - A run without a rank yields to every query.
 * - A run with a rank yields only to an earlier rank. A query ranks directly after the run that has called it.
 *
 * So the earliest waiter waits only for runs that can finish, or for its own callers. It is refused if these callers
 * hold all connections.
 */
import { HeadraceError } from '../std/errors/errors.ts'
import type { QueryRank } from './contract.ts'

/** One run's use of the database. */
export interface Claim {
  readonly rank: QueryRank | null
}

interface Waiter {
  readonly claim: Claim
  resolve(): void
  reject(error: unknown): void
}

function precedes({ rank }: Claim, { rank: other }: Claim): boolean {
  if (rank === null || other === null) return rank !== null
  const index = other.positions.findIndex((position, depth) => position !== rank.positions[depth])
  return index >= 0 && (rank.positions[index] ?? 0) < (other.positions[index] ?? 0)
}

const isCallerOf = ({ rank }: Claim, called: QueryRank): boolean =>
  rank !== null && rank !== called && rank.positions.every((position, depth) => position === called.positions[depth])

export class SnapshotPermits {
  readonly #database: string
  readonly #max: number
  readonly #holders = new Set<Claim>()
  /** Ordered by rank, and then by arrival. */
  readonly #waiters: Waiter[] = []
  readonly #singleReads = new Set<Claim>()

  constructor(database: string, max: number) {
    this.#database = database
    this.#max = max
  }

  /** Resolves when the claim has a permit, or has been withdrawn. */
  acquire(claim: Claim): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.#holders.has(claim)) return resolve()
      this.#waiters.splice(this.#waiters.findLastIndex((waiter) => !precedes(claim, waiter.claim)) + 1, 0, { claim, resolve, reject })
      this.#serveWaiters()
    })
  }

  withdraw(claim: Claim): void {
    const index = this.#holders.has(claim) ? -1 : this.#waiters.findIndex((waiter) => waiter.claim === claim)
    if (index >= 0) this.#waiters.splice(index, 1)[0]?.resolve()
  }

  release(claim: Claim): void {
    this.#holders.delete(claim)
    this.#serveWaiters()
  }

  /** Runs a read outside any snapshot. It needs no permit, but may wait in the engine's pool until a holder yields. */
  async readOnce<T>(rank: QueryRank | null, read: () => Promise<T>): Promise<T> {
    const claim = { rank }
    if (this.#isBlockedByCallers(claim)) throw this.#refusal()
    this.#singleReads.add(claim)
    return read().finally(() => this.#singleReads.delete(claim))
  }

  /** Of the holders with a rank, only the last yields, so that one waiter ends one snapshot. */
  mustYield(holder: Claim): boolean {
    if (this.#holders.size < this.#max || !this.#holders.has(holder)) return false
    if (holder.rank === null) return this.#waiters.length + this.#singleReads.size > 0
    const rivals = [this.#waiters[0]?.claim ?? holder, ...this.#singleReads]
    return rivals.some((rival) => precedes(rival, holder)) && ![...this.#holders].some((other) => precedes(holder, other))
  }

  #serveWaiters(): void {
    for (let next = this.#waiters[0]; next !== undefined; next = this.#waiters[0]) {
      if (this.#holders.size < this.#max) {
        this.#holders.add(next.claim)
        next.resolve()
      } else if (this.#isBlockedByCallers(next.claim)) next.reject(this.#refusal())
      else return
      this.#waiters.shift()
    }
  }

  #isBlockedByCallers({ rank }: Claim): boolean {
    return rank !== null && this.#holders.size >= this.#max && [...this.#holders].every((holder) => isCallerOf(holder, rank))
  }

  #refusal(): HeadraceError {
    return new HeadraceError(
      'query-failed',
      `Queries are nested too deeply: the callers of this query hold all connections for snapshots of '${this.#database}' (${this.#max}). Await an inner query before the first read or after the last read, or allow more connections (readersMax on PostgreSQL, or the size of your own pool).`,
    )
  }
}
