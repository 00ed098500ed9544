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
 * A turn may last this long, plus three round trips: a poll just before the turn starts, the poll in which the client
 * learns of its turn, and the write.
 */
const turnMsMin = 250
const turnRoundTrips = 3
const turnMsMax = 3_000
/**
 * The delay between two polls of the queue has two parts. `pauseMsPerClaim` is added for each claim ahead, except the
 * first. `pauseShare` is a fraction of the time that the first claim has been first.
 */
const pauseMsPerClaim = 2
const pauseShare = 1 / 4
const pauseMsMax = 50
const trackedKeysMax = 1_000

/** A turn begins when the client's claim is first. */
export interface Turn {
  /** The revision of this client's claim. */
  readonly claim: bigint
  /** The lock key as it was when the turn began. */
  readonly item: KeyValue | undefined
}

interface WaitOptions {
  /** The revision of this client's existing claim, or null if it has none. */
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
   * For each key, the first claim and when this client first saw it there. The wait until such a claim may be removed
   * can exceed the timeout of a call, so the entries are kept between calls.
   */
  readonly #firstClaims = new Map<string, { readonly revision: bigint; readonly since: number }>()

  constructor(connection: EtcdConnection, leases: KeyLeases, client: string) {
    this.#connection = connection
    this.#leases = leases
    this.#client = client
  }

  /** Returns the comparison that every write must include. It fails if another client's claim is ahead. */
  writeCondition(key: string, claim: bigint | null): Buffer {
    const { start, end } = this.#claimRange(key)
    return claim === null ? when.allAbsent(start, end) : when.allChangedAfter(start, end, claim - 1n)
  }

  removeClaimOperation(key: string): Buffer {
    return remove(this.#claimRange(key).start + this.#client)
  }

  /**
   * Adds this client's claim unless it exists, and waits until the claim is first. Returns null if the deadline passes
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
      // The etcd lease only ensures that an abandoned claim is eventually deleted.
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

  /** The prefix includes the length of the lock key, so the ranges of two locks never overlap, whatever their keys contain. */
  #claimRange(key: string): { readonly start: string; readonly end: string } {
    const stem = `${this.#connection.prefix}claim/${key.length}/${key}`
    return { start: `${stem}/`, end: `${stem}0` }
  }
}
