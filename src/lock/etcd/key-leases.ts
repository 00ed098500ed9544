/**
 * Manages the etcd leases to which the lock keys are attached. These leases are never renewed, and have two purposes:
 *
 * - etcd deletes a key when its lease expires, which removes idle locks. The lease outlasts every holder and waiter in
 *   the key's value. All writes within a few seconds share one lease.
 * - The age of a lease is the only time information that etcd provides. A newly started process uses the age to detect
 *   that a holder died long ago, so it does not have to wait for the holder's full lease duration.
 */
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import type { EtcdConnection } from '../../connections/etcd/connection.ts'
import { ageOfLease, grantLease } from '../../connections/etcd/requests.ts'

/** How long an etcd lease is reused for new writes. */
const leaseReuseMs = 10_000
/** The maximum number of etcd leases whose start time is cached. */
const trackedLeasesMax = 1_000

export interface KeyLease {
  readonly id: bigint
  /** The time at which the lease was requested, on the monotonic clock. `requestedWallMs` is the same moment on the wall clock. */
  readonly requestedAt: number
  readonly requestedWallMs: number
}

/**
 * Returns an upper bound on the age of an etcd lease. Checks the wall clock too, because the monotonic clock stops
 * while the machine is suspended.
 */
export const ageMsOf = ({ requestedAt, requestedWallMs }: KeyLease, now: number): number =>
  Math.ceil(Math.max(now - requestedAt, Date.now() - requestedWallMs))

export class KeyLeases {
  readonly #connection: EtcdConnection
  readonly #tokenMemoryMs: number
  /**
   * The etcd leases in use, indexed by how long they retain a lock key. That time is `tokenMemoryMs` (how long an idle
   * lock is remembered) multiplied by a power of two.
   */
  readonly #current = new Map<number, KeyLease>()
  readonly #granting = new Map<number, Promise<void>>()
  /** For each lease id, a time on this process's clock by which the lease had certainly started. */
  readonly #startTimes = new Map<bigint, Promise<number>>()

  constructor(connection: EtcdConnection, tokenMemoryMs: number) {
    this.#connection = connection
    this.#tokenMemoryMs = tokenMemoryMs
  }

  /**
   * Returns an etcd lease that lasts at least `ms` from now, and at least as long as a lock's last fencing token must
   * be remembered (`tokenMemoryMs`). Returns null if a new lease must be granted first.
   */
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

  /** Stops using a lease that etcd does not know, because etcd has lost its data or the lease was revoked. */
  drop(lease: KeyLease): void {
    for (const [keepMs, each] of this.#current) if (each === lease) this.#current.delete(keepMs)
  }

  /** Returns a time on this process's clock by which the etcd lease had started. The lease may belong to any client. */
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
