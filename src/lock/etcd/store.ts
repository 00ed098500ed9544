/**
 * Reads the states of keys, and changes them by compare-and-set.
 *
 * A change is first tried on the state that this client saw last, so a lock that nobody else
 * uses takes one request. When the comparison fails, its answer brings the state of now.
 * A client that fails again takes its place in the line of `write-queue.ts`.
 *
 * What must hold:
 * - every answer is confirmed by a transaction, also one that changes nothing;
 * - a write that arrives twice, or late, fails its comparison;
 * - a grant and its push are one transaction, which demands that the waiter's client listens.
 */
import type { CallResult, EtcdConnection } from '../../connections/etcd/connection.ts'
import { hasFailureReason, mayBeApplied } from '../../connections/etcd/errors.ts'
import {
  prefixEnd,
  get,
  type KeyValue,
  operationsMax,
  put,
  type TransactionResponse,
  transaction,
  when,
} from '../../connections/etcd/requests.ts'
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { LockStatus } from '../contract.ts'
import { WriteQueue, type Turn } from './write-queue.ts'
import { type KeyLease, KeyLeases } from './key-leases.ts'
import { StateChange, type DeadClients, type Entry, freeState, type LockState, removeRevivedClients, statusOf } from './state.ts'
import { decodeState, encodeState } from './state-encoding.ts'
import { type EtcdLockNotifications, inboxOf } from './notifications.ts'

/** Keys whose last state is remembered; those that were used longest ago go first. */
const cachedKeysMax = 10_000
/** Keys in one request of a listing. */
const pageKeys = 1_000
/** etcd is not asked for the age of a value that seems younger than this: it tells only whole seconds. */
const freshMs = 1_000
/** Leases whose age one reading asks for, for the holders and for the waiters; those in front go first. */
const originsMax = 16
/** A change begins no further request after so many times `timeoutMs`. */
const timeoutsMax = 2
/** Failed comparisons after which a change claims its turn. The first may only mean that the remembered state was old. */
const conflictsMax = 2
/** Beside the two comparisons of the key itself, and that of its claims. */
const clientsMax = operationsMax - 3

/** A key as this client saw it. */
interface KeySnapshot {
  readonly revision: bigint
  readonly lease: bigint
  readonly state: LockState
}

interface Attempt {
  readonly now: number
  /** Without one it only confirms. */
  readonly lease: KeyLease | undefined
  /** Gets those who are found not to listen. */
  readonly dead: DeadClients
  readonly claim: bigint | null
}

const absent: KeySnapshot = { revision: 0n, lease: 0n, state: freeState() }

/** Makes its calls on a change. `mayBeDone`: the change that it made before may have been written, although etcd did not say so. */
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

  /** Runs `work` until its change is true, and returns that change. One at a time for a key. */
  async change(operation: string, key: string, work: Work): Promise<StateChange> {
    const deadline = performance.now() + timeoutsMax * this.#connection.timeoutMs
    const dead: DeadClients = new Map()
    let snapshot = this.#snapshots.get(key) ?? absent
    let claim: bigint | null = null
    let conflicts = 0
    for (let mayBeDone = false; ; ) {
      removeRevivedClients(dead, snapshot.state)
      const now = performance.now()
      const change = new StateChange(snapshot.state, { now, wallUs: Date.now() * 1_000, dead, clientsMax })
      work(change, mayBeDone)
      mayBeDone = false
      // The state was read within this call. Whether the first waiter listens is left to those who keep the key busy.
      if (!change.mustWrite && claim === null && conflicts > (change.clients.size === 0 ? 0 : conflictsMax)) return change
      const lastsMs = lastEndOf(change.state, now) - now
      const lease = change.mustWrite ? this.#leases.findLasting(lastsMs, now) : undefined
      if (lease === null) await this.#leases.grant(operation, lastsMs)
      else {
        const deadBefore = dead.size
        const attempt = await this.#attemptTransaction(operation, key, snapshot, change, { now, lease, dead, claim })
        if (attempt === 'done') return change
        ;({ snapshot, mayBeDone } = attempt)
        if (attempt.isConflict) conflicts += 1
        const roundTripMs = performance.now() - now
        // A client that was found dead is reason enough for a failure.
        if ((change.mustWrite || claim !== null) && conflicts >= conflictsMax && dead.size === deadBefore) {
          const turn: Turn | null = await this.#writeQueue.wait(operation, key, this.#prefix + key, { claim, roundTripMs, deadline })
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

  /** Walks over the idle keys, too. */
  async list(max: number): Promise<LockStatus[]> {
    const operation = 'listing locks'
    const locks: LockStatus[] = []
    for (let from = this.#prefix; ; ) {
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

  /** One transaction. `isConflict`: its comparison failed, and `snapshot` is what it has read. */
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
    // The lease, too: after a loss of data, etcd gives the same revisions again.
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
      // Waiters of this process are told by it, not by etcd.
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

  /** Each end is the earliest of those that are safe: by this reading, by the age of the value, by earlier readings, and by its origin. */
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

  /** The wall clock only tells which ends are worth a question to etcd. */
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
