/**
 * The line for the next write of a busy key. By compare-and-set alone, the client that is nearest
 * to etcd would win every time. So one that keeps losing puts a *claim*, which needs no comparison.
 *
 *   losing ── puts its claim ──> in line ── no earlier claim is left ──> first ── its write removes the claim
 *
 * What must hold:
 * - A write fails while there is a claim that is earlier than that of its writer, or any if it has none.
 * - A claim says how long it may be first. After that, those behind it remove it: its client may be dead.
 * - Only fairness rests on claims. Whatever becomes of them, a write still compares the key.
 */
import type { EtcdConnection } from '../../connections/etcd/connection.ts'
import { hasFailureReason } from '../../connections/etcd/errors.ts'
import {
  get,
  type KeyValue,
  put,
  type Request,
  remove,
  type TransactionResponse,
  transaction,
  when,
} from '../../connections/etcd/requests.ts'
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import { pause } from '../../std/async/backoff.ts'
import type { KeyLeases } from './key-leases.ts'

/** A claim may be first for so long, and for the trips of its client: to miss that it is first, to see it, and to write. */
const turnMsMin = 250
const turnRoundTrips = 3
const turnMsMax = 3_000
/** Between two looks at the line: for each claim in front but the first, and as a part of the time that the first has taken. */
const pauseMsPerClaim = 2
const pauseShare = 1 / 4
const pauseMsMax = 50
/** Keys whose first claim is remembered. */
const trackedKeysMax = 1_000

/** The claim of this client is the first. */
export interface Turn {
  /** The revision of the claim. */
  readonly claim: bigint
  /** The key of the lock at that moment. */
  readonly item: KeyValue | undefined
}

interface WaitOptions {
  /** The claim that this client has put earlier. */
  readonly claim: bigint | null
  /** How long its last request took. */
  readonly roundTripMs: number
  readonly deadline: number
}

export class WriteQueue {
  readonly #connection: EtcdConnection
  readonly #leases: KeyLeases
  readonly #client: string
  /** Beyond one call, which may be too short to wait for a dead client. */
  readonly #heads = new Map<string, { readonly revision: bigint; readonly since: number }>()

  constructor(connection: EtcdConnection, leases: KeyLeases, client: string) {
    this.#connection = connection
    this.#leases = leases
    this.#client = client
  }

  /** What a write must compare. */
  writeCondition(key: string, claim: bigint | null): Buffer {
    const { start, end } = this.#claimRange(key)
    return claim === null ? when.allAbsent(start, end) : when.allChangedAfter(start, end, claim - 1n)
  }

  /** What ends the claim of this client. */
  removeClaimOperation(key: string): Buffer {
    return remove(this.#claimRange(key).start + this.#client)
  }

  /** Claims, unless this client has, and waits for its turn; null when the deadline is first. `name` is the key of the lock in etcd. */
  async wait(operation: string, key: string, name: string, { claim, roundTripMs, deadline }: WaitOptions): Promise<Turn | null> {
    const { start, end } = this.#claimRange(key)
    const ownClaimKey = start + this.#client
    const reads = [get(name), get(start, { end })]
    const turnMs = String(Math.min(turnMsMax, Math.ceil(turnMsMin + turnRoundTrips * roundTripMs)))
    let hasClaim = claim !== null
    let overdue: KeyValue | null = null
    while (performance.now() <= deadline) {
      // The lease only sees to it that no claim stays for ever.
      const lease = hasClaim ? undefined : this.#leases.findLasting(0, performance.now())
      if (lease === null) {
        await this.#leases.grant(operation, 0)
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
        this.#heads.delete(key)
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
    const known = this.#heads.get(key)
    if (known?.revision === revision) return now - known.since
    dropOldest(this.#heads, trackedKeysMax - 1)
    this.#heads.set(key, { revision, since: now })
    return 0
  }

  /** With the length of the key, no line lies within another, whatever the keys contain. */
  #claimRange(key: string): { readonly start: string; readonly end: string } {
    const stem = `${this.#connection.prefix}claim/${key.length}/${key}`
    return { start: `${stem}/`, end: `${stem}0` }
  }
}
