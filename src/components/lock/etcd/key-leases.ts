/**
 * Manages the etcd leases to which the lock keys are attached. These leases are never renewed, and have two purposes:
 *
 * - etcd deletes a key when its lease expires, which removes idle locks. The lease outlasts every holder and waiter in
 *   the key's value. Up to `keysPerLeaseMax` keys that are written within a few seconds share one lease.
 * - The age of a lease is the only time information that etcd provides. A newly started process uses the age to detect
 *   that a holder died long ago, so it does not have to wait for the holder's full lease duration.
 */
import { dropOldest } from '../../../std/collections/drop-oldest.ts'
import type { EtcdConnection } from '../../../connections/etcd/connection.ts'
import { ageOfLease, grantLease } from '../../../connections/etcd/requests.ts'

const leaseReuseMs = 10_000
/**
 * At each write with a lease, etcd 3.6 checks the user's permission for every key of that lease, unless the user is
 * root. With 64 keys, these checks cost etcd almost as much as the writes. With 16 keys, the additional leases slow
 * down root too.
 */
const keysPerLeaseMax = 32
const trackedLeasesMax = 1_000

interface RequestTimes {
  /** On the monotonic clock. `requestedWallMs` is the same moment on the wall clock. */
  readonly requestedAt: number
  readonly requestedWallMs: number
}

export interface KeyLease extends RequestTimes {
  readonly id: bigint
}

/** The keys that share one etcd lease. Keys join before the lease is granted, so a burst requests all of its leases at once. */
interface KeyGroup extends RequestTimes {
  readonly granted: Promise<void>
  lease: KeyLease | 'requested' | 'lost'
  keyCount: number
}

/** An upper bound. Checks the wall clock too, because the monotonic clock stops while the machine is suspended. */
export const ageMsOf = ({ requestedAt, requestedWallMs }: RequestTimes, now: number): number =>
  Math.ceil(Math.max(now - requestedAt, Date.now() - requestedWallMs))

const isUsable = (group: KeyGroup, now: number): boolean => group.lease !== 'lost' && ageMsOf(group, now) < leaseReuseMs

export class KeyLeases {
  readonly #connection: EtcdConnection
  readonly #tokenMemoryMs: number
  /** The groups that new keys join, by how long their leases retain a key (`keepMs`): `tokenMemoryMs` times a power of two. */
  readonly #newestGroups = new Map<number, KeyGroup>()
  /**
   * The group of each recently written key, indexed by `keepMs` and the key, oldest first. A key stays in its group for
   * `leaseReuseMs`, so that the value of a busy lock refers to few leases.
   */
  readonly #groupsByKey = new Map<string, KeyGroup>()
  /** For each lease id, a time on this process's clock by which the lease had certainly started. */
  readonly #startTimes = new Map<bigint, Promise<number>>()

  constructor(connection: EtcdConnection, tokenMemoryMs: number) {
    this.#connection = connection
    this.#tokenMemoryMs = tokenMemoryMs
  }

  /** Returns a lease for `name` that lasts at least `ms` and `tokenMemoryMs`, or null if `assign` must be called first. */
  findLasting(name: string, ms: number, now: number): KeyLease | null {
    const group = this.#groupsByKey.get(`${this.#keepMs(ms)}/${name}`)
    return typeof group?.lease === 'object' && isUsable(group, now) ? group.lease : null
  }

  /** Assigns the etcd key `name` to a lease that has capacity for it, and waits until etcd has granted that lease. */
  assign(operation: string, name: string, ms: number): Promise<void> {
    const keepMs = this.#keepMs(ms)
    const newest = this.#newestGroups.get(keepMs)
    const hasCapacity = newest !== undefined && newest.keyCount < keysPerLeaseMax && isUsable(newest, performance.now())
    const group = hasCapacity ? newest : this.#startGroup(operation, keepMs)
    group.keyCount += 1
    const index = `${keepMs}/${name}`
    this.#groupsByKey.delete(index)
    this.#groupsByKey.set(index, group)
    return group.granted
  }

  /** Stops using a lease that etcd does not know, because etcd has lost its data or the lease was revoked. */
  drop(lease: KeyLease): void {
    for (const group of this.#groupsByKey.values()) if (group.lease === lease) group.lease = 'lost'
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

  #startGroup(operation: string, keepMs: number): KeyGroup {
    const requestTimes = { requestedAt: performance.now(), requestedWallMs: Date.now() }
    for (const [index, each] of this.#groupsByKey) {
      if (isUsable(each, requestTimes.requestedAt)) break
      this.#groupsByKey.delete(index)
    }
    const granted = this.#connection.call(operation, grantLease(Math.ceil((leaseReuseMs + keepMs) / 1_000))).then(
      ({ lease }) => {
        group.lease = { id: lease, ...requestTimes }
      },
      (error: unknown) => {
        group.lease = 'lost'
        throw error
      },
    )
    const group: KeyGroup = { ...requestTimes, granted, lease: 'requested', keyCount: 0 }
    this.#newestGroups.set(keepMs, group)
    return group
  }

  #keepMs(ms: number): number {
    let keepMs = this.#tokenMemoryMs
    while (keepMs < ms) keepMs *= 2
    return keepMs
  }
}
