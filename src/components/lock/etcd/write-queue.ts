/**
 * A queue for the next write to a contended lock key. With compare-and-set alone, the client that is closest to etcd
 * would always win. So a client that keeps losing writes a *claim*: an etcd key that reserves its turn and needs no
 * comparison.
 *
 *   losing ── writes its claim ──> queued ── no earlier claim is left ──> first ── its write removes the claim
 *
 * Invariants:
 * - A write fails if a claim exists that is earlier than the writer's claim. If the writer has no claim, any claim
 *   makes the write fail.
 * - A claim states how long it may stay first in the queue. After that time, the clients behind it remove the claim,
 *   because its client may be dead.
 * - Claims affect only fairness. Whatever happens to the claims, a write still compares the lock key.
 */
import type { EtcdConnection } from '../../../connections/etcd/connection.ts'
import { hasFailureReason } from '../../../connections/etcd/errors.ts'
import {
  get,
  type KeyValue,
  put,
  type Request,
  remove,
  type TransactionResponse,
  transaction,
  when,
} from '../../../connections/etcd/requests.ts'
import { dropOldest } from '../../../std/collections/drop-oldest.ts'
import { pause } from '../../../std/async/backoff.ts'
import type { KeyLeases } from './key-leases.ts'

/**
 * Clients take turns to write a contended lock's state. A turn may last this long, plus three of the client's round
 * trips to etcd. These are a poll just before the turn starts, the poll in which the client learns that its turn has
 * started, and the write.
 */
const turnMsMin = 250
const turnRoundTrips = 3
const turnMsMax = 3_000
/**
 * Clients that want to write a contended lock key each add a claim to a queue in etcd, and poll that queue. The delay
 * between two polls has two parts. `pauseMsPerClaim` is added for each claim ahead, except the first claim.
 * `pauseShare` is a fraction of the time that the first claim has been at the head of the queue.
 */
const pauseMsPerClaim = 2
const pauseShare = 1 / 4
const pauseMsMax = 50
/**
 * When many clients want to write the same lock key, they wait in a queue. This client tracks who is first in each such
 * queue, for at most this many lock keys.
 */
const trackedKeysMax = 1_000

/**
 * This client's turn to write a contended lock key. The turn begins when the client's claim (an etcd key that reserves
 * a write) is first in the queue of writers.
 */
export interface Turn {
  /** The etcd revision of this client's claim: the etcd key that reserves its turn to write the lock's state. */
  readonly claim: bigint
  /** The lock's etcd key and value at the moment when this client became first in the queue of clients that want to write that key. */
  readonly item: KeyValue | undefined
}

interface WaitOptions {
  /**
   * The etcd revision of the key (the claim) with which this client has already reserved a turn to write the lock's
   * state, or null if the client has no claim.
   */
  readonly claim: bigint | null
  /** The duration of this client's last request to etcd. */
  readonly roundTripMs: number
  readonly deadline: number
}

export class WriteQueue {
  readonly #connection: EtcdConnection
  readonly #leases: KeyLeases
  readonly #client: string
  /**
   * For each lock key, the claim (a client's reservation of the next write) that is first in line, and when this client
   * first saw it there. A claim that stays first for too long is removed, because its client may be dead. That wait may
   * exceed the timeout of a single call, so the entries are kept between calls.
   */
  readonly #firstClaims = new Map<string, { readonly revision: bigint; readonly since: number }>()

  constructor(connection: EtcdConnection, leases: KeyLeases, client: string) {
    this.#connection = connection
    this.#leases = leases
    this.#client = client
  }

  /**
   * Returns the etcd comparison that every write to a lock key must include. The comparison fails if another client is
   * ahead of this client in the key's queue of writers.
   */
  writeCondition(key: string, claim: bigint | null): Buffer {
    const { start, end } = this.#claimRange(key)
    return claim === null ? when.allAbsent(start, end) : when.allChangedAfter(start, end, claim - 1n)
  }

  /** Returns the etcd operation that removes this client's entry from the queue of clients that wait to write the lock key. */
  removeClaimOperation(key: string): Buffer {
    return remove(this.#claimRange(key).start + this.#client)
  }

  /**
   * Adds this client's claim (an etcd key that reserves its turn) to the queue of clients that want to write the lock's
   * state, unless the claim is already there. Then waits until the claim is first. Returns null if the deadline passes
   * before that. `name` is the lock's key in etcd.
   */
  async wait(operation: string, key: string, name: string, { claim, roundTripMs, deadline }: WaitOptions): Promise<Turn | null> {
    const { start, end } = this.#claimRange(key)
    const ownClaimKey = start + this.#client
    const reads = [get(name), get(start, { end })]
    const turnMs = String(Math.min(turnMsMax, Math.ceil(turnMsMin + turnRoundTrips * roundTripMs)))
    let hasClaim = claim !== null
    let overdue: KeyValue | null = null
    while (performance.now() <= deadline) {
      // The etcd lease only ensures that an abandoned claim (the etcd key that reserves a client's turn to write) is eventually deleted.
      const lease = hasClaim ? undefined : this.#leases.findLasting(ownClaimKey, 0, performance.now())
      if (lease === null) {
        await this.#leases.assign(operation, ownClaimKey, 0)
        continue
      }
      const claiming = lease === undefined ? [] : [put(ownClaimKey, turnMs, lease.id)]
      const request: Request<TransactionResponse> =
        overdue === null
          ? transaction([], [...claiming, ...reads])
          : transaction([when.revisionIs(overdue.key, overdue.revision)], [remove(overdue.key), ...reads], reads)
      const response = await this.#connection.call(operation, request).catch((error: unknown) => {
        if (lease === undefined || !hasFailureReason('lease-unknown', error)) throw error
        this.#leases.drop(lease)
        return null
      })
      if (response === null) continue
      const [[item] = [], claims = []] = response.found.slice(-reads.length)
      const queue = [...claims].sort((one, other) => Number(one.revision - other.revision))
      const [first] = queue
      const position = queue.findIndex((each) => each.key === ownClaimKey)
      hasClaim = position >= 0
      overdue = null
      if (first === undefined || !hasClaim) continue
      if (position === 0) {
        this.#firstClaims.delete(key)
        return { claim: first.revision, item }
      }
      const headAgeMs = this.#headAgeMs(key, first)
      if (headAgeMs >= Math.min(turnMsMax, Number(first.value.toString()) || 0)) overdue = first
      else {
        const ms = Math.min(pauseMsMax, (position - 1) * pauseMsPerClaim + headAgeMs * pauseShare)
        if (ms >= 1) await pause(ms, this.#connection.signal)
      }
    }
    return null
  }

  #headAgeMs(key: string, { revision }: KeyValue): number {
    const now = performance.now()
    const known = this.#firstClaims.get(key)
    if (known?.revision === revision) return now - known.since
    dropOldest(this.#firstClaims, trackedKeysMax - 1)
    this.#firstClaims.set(key, { revision, since: now })
    return 0
  }

  /**
   * Returns the range of the etcd keys with which clients reserve their turn to write a lock's state (their claims).
   * The range's prefix includes the length of the lock key, so the ranges of two locks never overlap, whatever
   * characters their keys contain.
   */
  #claimRange(key: string): { readonly start: string; readonly end: string } {
    const stem = `${this.#connection.prefix}claim/${key.length}/${key}`
    return { start: `${stem}/`, end: `${stem}0` }
  }
}
