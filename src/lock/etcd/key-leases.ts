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
const useMs = 10_000
/** Leases whose age is remembered. */
const knownMax = 1_000

export interface KeyLease {
  readonly id: bigint
  /** When it was asked for, on the monotonic clock and on the wall clock. */
  readonly askedAt: number
  readonly askedWallMs: number
}

/** At most; by the wall clock, too, because the monotonic clock stands still while the machine sleeps. */
export const ageMsOf = ({ askedAt, askedWallMs }: KeyLease, now: number): number =>
  Math.ceil(Math.max(now - askedAt, Date.now() - askedWallMs))

export class KeyLeases {
  readonly #connection: EtcdConnection
  readonly #memoryMs: number
  /** By the time for which they keep a key: `memoryMs`, doubled some times. */
  readonly #current = new Map<number, KeyLease>()
  readonly #granting = new Map<number, Promise<void>>()
  /** By lease: when it had begun for sure, on our clock. */
  readonly #begunAt = new Map<bigint, Promise<number>>()

  constructor(connection: EtcdConnection, memoryMs: number) {
    this.#connection = connection
    this.#memoryMs = memoryMs
  }

  /** A lease that lasts `ms` from now, and the memory of tokens; null when one must be granted first. */
  lasting(ms: number, now: number): KeyLease | null {
    const lease = this.#current.get(this.#keepMs(ms))
    return lease !== undefined && ageMsOf(lease, now) < useMs ? lease : null
  }

  grant(what: string, ms: number): Promise<void> {
    const keepMs = this.#keepMs(ms)
    const granting = this.#granting.get(keepMs) ?? this.#grant(what, keepMs).finally(() => this.#granting.delete(keepMs))
    this.#granting.set(keepMs, granting)
    return granting
  }

  /** etcd does not know it: it has lost its data, or somebody has revoked the lease. */
  drop(lease: KeyLease): void {
    for (const [keepMs, each] of this.#current) if (each === lease) this.#current.delete(keepMs)
  }

  /** A moment of our clock at which this lease, of any client, had begun. */
  begunAt(what: string, lease: bigint): Promise<number> {
    const known = this.#begunAt.get(lease)
    if (known !== undefined) return known
    dropOldest(this.#begunAt, knownMax - 1)
    const asking = this.#connection.call(what, ageOfLease(lease)).then(
      (ageMs) => performance.now() - ageMs,
      (error: unknown) => {
        this.#begunAt.delete(lease)
        throw error
      },
    )
    this.#begunAt.set(lease, asking)
    return asking
  }

  async #grant(what: string, keepMs: number): Promise<void> {
    const asked = { askedAt: performance.now(), askedWallMs: Date.now() }
    const { lease } = await this.#connection.call(what, grantLease(Math.ceil((useMs + keepMs) / 1_000)))
    this.#current.set(keepMs, { id: lease, ...asked })
  }

  #keepMs(ms: number): number {
    let keepMs = this.#memoryMs
    while (keepMs < ms) keepMs *= 2
    return keepMs
  }
}
