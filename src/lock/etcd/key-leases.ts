/**
 * The leases of etcd that the keys of locks are attached to. They are never renewed, and serve twice:
 *
 * - etcd deletes a key when its lease ends, so an idle key is forgotten. The lease outlasts
 *   every holder and waiter in the value. All writes of some seconds share one.
 * - The age of a lease is the only time that etcd tells. By it, a process that has just
 *   started learns that a holder died long ago, and need not watch its whole lease go by.
 */
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import type { EtcdConnection } from '../../connections/etcd/connection.ts'
import { ageOfLease, grantLease } from '../../connections/etcd/requests.ts'

/** For how long a lease is used for new writes. */
const leaseReuseMs = 10_000
/** Leases whose age is remembered. */
const trackedLeasesMax = 1_000

export interface KeyLease {
  readonly id: bigint
  /** When it was asked for, on the monotonic clock and on the wall clock. */
  readonly requestedAt: number
  readonly requestedWallMs: number
}

/** At most; by the wall clock, too, because the monotonic clock stands still while the machine sleeps. */
export const ageMsOf = ({ requestedAt, requestedWallMs }: KeyLease, now: number): number =>
  Math.ceil(Math.max(now - requestedAt, Date.now() - requestedWallMs))

export class KeyLeases {
  readonly #connection: EtcdConnection
  readonly #tokenMemoryMs: number
  /** By the time for which they keep a key: `tokenMemoryMs`, doubled some times. */
  readonly #current = new Map<number, KeyLease>()
  readonly #granting = new Map<number, Promise<void>>()
  /** By lease: when it had begun for sure, on our clock. */
  readonly #startTimes = new Map<bigint, Promise<number>>()

  constructor(connection: EtcdConnection, tokenMemoryMs: number) {
    this.#connection = connection
    this.#tokenMemoryMs = tokenMemoryMs
  }

  /** A lease that lasts `ms` from now, and the memory of tokens; null when one must be granted first. */
  findLasting(ms: number, now: number): KeyLease | null {
    const lease = this.#current.get(this.#keepMs(ms))
    return lease !== undefined && ageMsOf(lease, now) < leaseReuseMs ? lease : null
  }

  grant(operation: string, ms: number): Promise<void> {
    const keepMs = this.#keepMs(ms)
    const granting = this.#granting.get(keepMs) ?? this.#grant(operation, keepMs).finally(() => this.#granting.delete(keepMs))
    this.#granting.set(keepMs, granting)
    return granting
  }

  /** etcd does not know it: it has lost its data, or somebody has revoked the lease. */
  drop(lease: KeyLease): void {
    for (const [keepMs, each] of this.#current) if (each === lease) this.#current.delete(keepMs)
  }

  /** A moment of our clock at which this lease, of any client, had begun. */
  fetchStartTime(operation: string, lease: bigint): Promise<number> {
    const known = this.#startTimes.get(lease)
    if (known !== undefined) return known
    dropOldest(this.#startTimes, trackedLeasesMax - 1)
    const pending = this.#connection.call(operation, ageOfLease(lease)).then(
      (ageMs) => performance.now() - ageMs,
      (error: unknown) => {
        this.#startTimes.delete(lease)
        throw error
      },
    )
    this.#startTimes.set(lease, pending)
    return pending
  }

  async #grant(operation: string, keepMs: number): Promise<void> {
    const requestTimes = { requestedAt: performance.now(), requestedWallMs: Date.now() }
    const { lease } = await this.#connection.call(operation, grantLease(Math.ceil((leaseReuseMs + keepMs) / 1_000)))
    this.#current.set(keepMs, { id: lease, ...requestTimes })
  }

  #keepMs(ms: number): number {
    let keepMs = this.#tokenMemoryMs
    while (keepMs < ms) keepMs *= 2
    return keepMs
  }
}
