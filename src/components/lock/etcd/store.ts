/**
 * Reads lock states from etcd, and changes them by compare-and-set.
 *
 * A change is first attempted on the last state that this client has seen, so an uncontended lock needs one request. If
 * the comparison fails, the response contains the current state. If the comparison fails again, the client joins the
 * queue of writers in `write-queue.ts`.
 *
 * Invariants:
 * - Every result is confirmed by an etcd transaction, even if the call changes nothing.
 * - A duplicate or late write fails its comparison.
 * - The grant of a lock and the notification to its waiter are written in one transaction. That transaction succeeds
 *   only if the waiter's client is listening for notifications.
 */
import type { CallResult, EtcdConnection } from '../../../connections/etcd/connection.ts'
import { hasFailureReason, mayBeApplied } from '../../../connections/etcd/errors.ts'
import {
  prefixEnd,
  get,
  type KeyValue,
  operationsMax,
  put,
  type TransactionResponse,
  transaction,
  when,
} from '../../../connections/etcd/requests.ts'
import { dropOldest } from '../../../std/collections/drop-oldest.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { LockStatus } from '../contract.ts'
import { WriteQueue, type Turn } from './write-queue.ts'
import { type KeyLease, KeyLeases } from './key-leases.ts'
import { StateChange, type DeadClients, type Entry, freeState, type LockState, removeRevivedClients, statusOf } from './state-change.ts'
import { decodeState, encodeState } from './state-encoding.ts'
import { type EtcdLockNotifications, inboxOf } from './notifications.ts'

const cachedKeysMax = 10_000
const pageKeys = 1_000
/** The age of a state that seems younger than this is not queried, because etcd reports ages only in whole seconds. */
const freshMs = 1_000
/** The most leases whose age one read queries, for holders and for waiters separately. The first entries have priority. */
const originsMax = 16
/** A change sends no further request after this multiple of `timeoutMs`. */
const timeoutsMax = 2
/** A client queues for its turn after this many conflicts. The first may only mean that the cached state was stale. */
const conflictsMax = 2
/**
 * etcd limits the comparisons in a transaction, and each notified client needs one. Two are reserved for the lock key,
 * and one for the queue of writers.
 */
const clientsMax = operationsMax - 3

/** A lock key as this client last saw it in etcd. */
interface KeySnapshot {
  readonly revision: bigint
  readonly lease: bigint
  readonly state: LockState
}

interface Attempt {
  readonly now: number
  /** The etcd lease for writing the lock's state. If undefined, the transaction only confirms that state and does not write it. */
  readonly lease: KeyLease | undefined
  /** Collects the clients that this attempt finds to be dead. */
  readonly dead: DeadClients
  readonly claim: bigint | null
}

const absent: KeySnapshot = { revision: 0n, lease: 0n, state: freeState() }

/**
 * Applies calls to a draft of the next state. `mayBeDone` is true if the previous attempt may have been written,
 * although etcd did not confirm it.
 */
type Work = (change: StateChange, mayBeDone: boolean) => void

export class LockStore {
  readonly #connection: EtcdConnection
  readonly #notifications: EtcdLockNotifications
  readonly #client: string
  readonly #prefix: string
  readonly #leases: KeyLeases
  readonly #writeQueue: WriteQueue
  readonly #snapshots = new Map<string, KeySnapshot>()

  constructor(connection: EtcdConnection, notifications: EtcdLockNotifications, client: string, tokenMemoryMs: number) {
    this.#connection = connection
    this.#notifications = notifications
    this.#client = client
    this.#prefix = `${connection.prefix}lock/`
    this.#leases = new KeyLeases(connection, tokenMemoryMs)
    this.#writeQueue = new WriteQueue(connection, this.#leases, client)
  }

  /** Retries `work` until etcd confirms the resulting change. Only one call per key may run at a time. */
  async change(operation: string, key: string, work: Work): Promise<StateChange> {
    const deadline = performance.now() + timeoutsMax * this.#connection.timeoutMs
    const name = this.#prefix + key
    const dead: DeadClients = new Map()
    let snapshot = this.#snapshots.get(key) ?? absent
    let claim: bigint | null = null
    let conflicts = 0
    for (let mayBeDone = false; ;) {
      removeRevivedClients(dead, snapshot.state)
      const now = performance.now()
      const change = new StateChange(snapshot.state, { now, wallUs: Date.now() * 1_000, dead, clientsMax })
      work(change, mayBeDone)
      mayBeDone = false
      // The state needs no write and was read during this call, so no further transaction is needed. If other clients
      // keep writing the key, leave it to them to check whether the first waiter still listens.
      if (!change.mustWrite && claim === null && conflicts > (change.clients.size === 0 ? 0 : conflictsMax)) return change
      const lastsMs = lastEndOf(change.state, now) - now
      const lease = change.mustWrite ? this.#leases.findLasting(name, lastsMs, now) : undefined
      if (lease === null) await this.#leases.assign(operation, name, lastsMs)
      else {
        const deadBefore = dead.size
        const attempt = await this.#attemptTransaction(operation, key, snapshot, change, { now, lease, dead, claim })
        if (attempt === 'done') return change
        ;({ snapshot, mayBeDone } = attempt)
        if (attempt.isConflict) conflicts += 1
        const roundTripMs = performance.now() - now
        // Do not queue for a turn if another client was just found to be dead, because that explains the conflict.
        if ((change.mustWrite || claim !== null) && conflicts >= conflictsMax && dead.size === deadBefore) {
          const turn: Turn | null = await this.#writeQueue.wait(operation, key, name, { claim, roundTripMs, deadline })
          claim = turn?.claim ?? null
          if (turn !== null) snapshot = await this.#read(operation, key, turn.item, performance.now())
        }
      }
      if (performance.now() > deadline)
        throw new HeadraceError(
          'engine-timeout',
          `etcd is too slow for ${operation}, or too many processes are changing that lock at the same time.`,
        )
    }
  }

  async status(key: string): Promise<LockStatus | null> {
    const operation = 'inspecting a lock'
    const { found } = await this.#connection.call(operation, transaction([], [get(this.#prefix + key)]))
    return statusOf(key, (await this.#read(operation, key, found[0]?.[0], performance.now())).state, performance.now())
  }

  /** Lists the locks that have holders or waiters. The scan also has to read the idle keys. */
  async list(max: number): Promise<LockStatus[]> {
    const operation = 'listing locks'
    const locks: LockStatus[] = []
    for (let from = this.#prefix; ;) {
      const { found } = await this.#connection.call(
        operation,
        transaction([], [get(from, { end: prefixEnd(this.#prefix), limit: pageKeys })]),
      )
      const [page = []] = found
      const readAt = performance.now()
      for (const item of page) {
        if (decodeState(item.key, item.value).isIdle) continue
        const key = item.key.slice(this.#prefix.length)
        const status = statusOf(key, (await this.#read(operation, key, item, readAt)).state, performance.now())
        if (status !== null && locks.push(status) >= max) return locks
      }
      if (page.length < pageKeys) return locks
      from = `${page.at(-1)?.key}\0`
    }
  }

  /** If the comparison failed (`isConflict`), `snapshot` is the state that the transaction read. */
  async #attemptTransaction(
    operation: string,
    key: string,
    snapshot: KeySnapshot,
    change: StateChange,
    { now, lease, dead, claim }: Attempt,
  ): Promise<'done' | { readonly snapshot: KeySnapshot; readonly mayBeDone: boolean; readonly isConflict: boolean }> {
    const name = this.#prefix + key
    const ownPushes = change.clients.get(this.#client) ?? []
    const others = [...change.clients]
      .filter(([client]) => client !== this.#client)
      .map(([client, pushes]) => ({ client, pushes, inbox: inboxOf(this.#connection.prefix, client) }))
    const writes = others.flatMap(({ inbox, pushes }) => (pushes.length === 0 ? [] : [put(inbox, JSON.stringify(pushes), 'same')]))
    if (lease !== undefined) writes.push(put(name, encodeState(change.state, now, lease), lease.id))
    // Compare the key's etcd lease as well as its revision, because etcd reuses revision numbers after it has lost data.
    const unchanged = [when.revisionIs(name, snapshot.revision), when.leaseIs(name, snapshot.lease)]
    if (lease !== undefined) unchanged.push(this.#writeQueue.writeCondition(key, claim))
    if (claim !== null) writes.push(this.#writeQueue.removeClaimOperation(key))
    const request = transaction([...unchanged, ...others.map(({ inbox }) => when.exists(inbox))], writes, [
      get(name),
      ...others.map(({ inbox }) => get(inbox)),
    ])
    let sent: CallResult<TransactionResponse>
    try {
      sent = await this.#connection.write(operation, request)
    } catch (error) {
      // Waiters in this process are notified locally. If the failed write may have been applied, they may have missed a
      // notification.
      if (ownPushes.length > 0 && mayBeApplied(error)) this.#notifications.reportGap()
      if (lease === undefined || !hasFailureReason('lease-unknown', error)) throw error
      this.#leases.drop(lease)
      return { snapshot, mayBeDone: mayBeApplied(error), isConflict: false }
    }
    const { response, wasRetried } = sent
    if (response.succeeded) {
      if (lease !== undefined) this.#cacheSnapshot(key, { revision: response.revision, lease: lease.id, state: change.state })
      this.#notifications.dispatch(ownPushes)
      return 'done'
    }
    const [[item] = [], ...inboxes] = response.found
    if (wasRetried && ownPushes.length > 0) this.#notifications.reportGap()
    const found = await this.#read(operation, key, item, performance.now())
    for (const [index, { client }] of others.entries()) if (inboxes[index]?.length === 0) dead.set(client, found.state.lastSerial)
    return { snapshot: found, mayBeDone: wasRetried, isConflict: true }
  }

  /**
   * Decodes and caches the state of a lock. Each holder and waiter gets the earliest expiry that is safe, based on four
   * sources: the time of this read, the age of the value in etcd, earlier reads, and the expiry as it was first written
   * (`origin`).
   */
  async #read(operation: string, key: string, item: KeyValue | undefined, readAt: number): Promise<KeySnapshot> {
    if (item === undefined) {
      this.#snapshots.delete(key)
      return absent
    }
    const value = decodeState(item.key, item.value)
    const isFresh = value.isIdle || Math.abs(Date.now() - value.wallMs) < freshMs
    const writtenAt = isFresh ? readAt : Math.min(readAt, (await this.#leases.fetchStartTime(operation, item.lease)) + value.leaseAgeMs)
    const state = value.stateFrom(writtenAt)
    const before = (this.#snapshots.get(key) ?? absent).state
    keepEarlierEnds(state.holders, before.holders, (one, other) => one.token === other.token)
    keepEarlierEnds(state.queue, before.queue, () => true)
    await this.#tightenEndsByOrigin(operation, state.holders)
    await this.#tightenEndsByOrigin(operation, state.queue)
    return this.#cacheSnapshot(key, { revision: item.revision, lease: item.lease, state })
  }

  /**
   * Shortens an entry's expiry if its `origin` proves that it expires sooner. The wall clock only selects the entries
   * that are worth a query.
   */
  async #tightenEndsByOrigin<E extends Entry>(operation: string, entries: Map<string, E>): Promise<void> {
    const wallOffsetMs = Date.now() - performance.now()
    const leasesToCheck = new Set<bigint>()
    for (const { origin, endsAt } of entries.values())
      if (origin !== null && Math.abs(endsAt + wallOffsetMs - origin.requestedWallMs - origin.endAgeMs) >= freshMs)
        leasesToCheck.add(origin.lease)
    if (leasesToCheck.size === 0) return
    const lookups = [...leasesToCheck]
      .slice(0, originsMax)
      .map(async (lease) => [lease, await this.#leases.fetchStartTime(operation, lease)] as const)
    const startTimes = new Map(await Promise.all(lookups))
    for (const [id, entry] of entries) {
      if (entry.origin === null) continue
      const endsAt = (startTimes.get(entry.origin.lease) ?? Number.POSITIVE_INFINITY) + entry.origin.endAgeMs
      if (endsAt < entry.endsAt) entries.set(id, { ...entry, endsAt })
    }
  }

  #cacheSnapshot(key: string, snapshot: KeySnapshot): KeySnapshot {
    this.#snapshots.delete(key)
    this.#snapshots.set(key, snapshot)
    dropOldest(this.#snapshots, cachedKeysMax)
    return snapshot
  }
}

function keepEarlierEnds<E extends Entry>(entries: Map<string, E>, before: Map<string, E>, isSame: (one: E, other: E) => boolean): void {
  for (const [id, entry] of entries) {
    const known = before.get(id)
    if (known?.serial === entry.serial && isSame(known, entry) && known.endsAt < entry.endsAt) entries.set(id, known)
  }
}

function lastEndOf({ holders, queue }: LockState, now: number): number {
  let last = now
  for (const entries of [holders, queue]) for (const { endsAt } of entries.values()) last = Math.max(last, endsAt)
  return last
}
