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
import type { Answered, EtcdConnection } from '../../connections/etcd/connection.ts'
import { failedFor, mayBeApplied } from '../../connections/etcd/errors.ts'
import {
  endOf,
  get,
  type KeyValue,
  operationsMax,
  put,
  type TransactionAnswer,
  transaction,
  when,
} from '../../connections/etcd/requests.ts'
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { LockStatus } from '../contract.ts'
import { Claims, type Turn } from './write-queue.ts'
import { type KeyLease, KeyLeases } from './key-leases.ts'
import { Change, type Dead, type Entry, freeState, type LockState, revive, statusOf } from './state.ts'
import { readValue, writeValue } from './state-encoding.ts'
import { type EtcdLockWake, inboxOf } from './notifications.ts'

/** Keys whose last state is remembered; those that were used longest ago go first. */
const rememberedMax = 10_000
/** Keys in one request of a listing. */
const pageKeys = 1_000
/** etcd is not asked for the age of a value that seems younger than this: it tells only whole seconds. */
const freshMs = 1_000
/** Leases whose age one reading asks for, for the holders and for the waiters; those in front go first. */
const originsMax = 16
/** A change begins no further request after so many times `timeoutMs`. */
const timeoutsMax = 2
/** Failed comparisons after which a change claims its turn. The first may only mean that the remembered state was old. */
const lossesMax = 2
/** Beside the two comparisons of the key itself, and that of its claims. */
const clientsMax = operationsMax - 3

/** A key as this client saw it. */
interface Seen {
  readonly revision: bigint
  readonly lease: bigint
  readonly state: LockState
}

interface Attempt {
  readonly now: number
  /** Without one it only confirms. */
  readonly lease: KeyLease | undefined
  /** Gets those who are found not to listen. */
  readonly dead: Dead
  readonly claim: bigint | null
}

const absent: Seen = { revision: 0n, lease: 0n, state: freeState() }

/** Makes its calls on a change. `mayBeDone`: the change that it made before may have been written, although etcd did not say so. */
type Work = (change: Change, mayBeDone: boolean) => void

export class LockStore {
  readonly #connection: EtcdConnection
  readonly #wake: EtcdLockWake
  readonly #client: string
  readonly #prefix: string
  readonly #leases: KeyLeases
  readonly #claims: Claims
  readonly #seen = new Map<string, Seen>()

  constructor(connection: EtcdConnection, wake: EtcdLockWake, client: string, tokenMemoryMs: number) {
    this.#connection = connection
    this.#wake = wake
    this.#client = client
    this.#prefix = `${connection.prefix}lock/`
    this.#leases = new KeyLeases(connection, tokenMemoryMs)
    this.#claims = new Claims(connection, this.#leases, client)
  }

  /** Runs `work` until its change is true, and returns that change. One at a time for a key. */
  async change(what: string, key: string, work: Work): Promise<Change> {
    const deadline = performance.now() + timeoutsMax * this.#connection.timeoutMs
    const dead: Dead = new Map()
    let seen = this.#seen.get(key) ?? absent
    let claim: bigint | null = null
    let losses = 0
    for (let mayBeDone = false; ; ) {
      revive(dead, seen.state)
      const now = performance.now()
      const change = new Change(seen.state, { now, wallUs: Date.now() * 1_000, dead, clientsMax })
      work(change, mayBeDone)
      mayBeDone = false
      // The state was read within this call. Whether the first waiter listens is left to those who keep the key busy.
      if (!change.mustWrite && claim === null && losses > (change.clients.size === 0 ? 0 : lossesMax)) return change
      const lastsMs = lastEndOf(change.state, now) - now
      const lease = change.mustWrite ? this.#leases.lasting(lastsMs, now) : undefined
      if (lease === null) await this.#leases.grant(what, lastsMs)
      else {
        const deadBefore = dead.size
        const tried = await this.#try(what, key, seen, change, { now, lease, dead, claim })
        if (tried === 'done') return change
        ;({ seen, mayBeDone } = tried)
        if (tried.isLost) losses += 1
        const tripMs = performance.now() - now
        // A client that was found dead is reason enough for a failure.
        if ((change.mustWrite || claim !== null) && losses >= lossesMax && dead.size === deadBefore) {
          const turn: Turn | null = await this.#claims.wait(what, key, this.#prefix + key, { claim, tripMs, deadline })
          claim = turn?.claim ?? null
          if (turn !== null) seen = await this.#read(what, key, turn.item, performance.now())
        }
      }
      if (performance.now() > deadline)
        throw new HeadraceError(
          'engine-timeout',
          `etcd is too slow for ${what}, or too many processes are changing that lock at the same time.`,
        )
    }
  }

  async status(key: string): Promise<LockStatus | null> {
    const what = 'inspecting a lock'
    const { found } = await this.#connection.call(what, transaction([], [get(this.#prefix + key)]))
    return statusOf(key, (await this.#read(what, key, found[0]?.[0], performance.now())).state, performance.now())
  }

  /** Walks over the idle keys, too. */
  async list(max: number): Promise<LockStatus[]> {
    const what = 'listing locks'
    const locks: LockStatus[] = []
    for (let from = this.#prefix; ; ) {
      const { found } = await this.#connection.call(what, transaction([], [get(from, { end: endOf(this.#prefix), limit: pageKeys })]))
      const [page = []] = found
      const readAt = performance.now()
      for (const item of page) {
        if (readValue(item.key, item.value).isIdle) continue
        const key = item.key.slice(this.#prefix.length)
        const status = statusOf(key, (await this.#read(what, key, item, readAt)).state, performance.now())
        if (status !== null && locks.push(status) >= max) return locks
      }
      if (page.length < pageKeys) return locks
      from = `${page.at(-1)?.key}\0`
    }
  }

  /** One transaction. `isLost`: its comparison failed, and `seen` is what it has read. */
  async #try(
    what: string,
    key: string,
    seen: Seen,
    change: Change,
    { now, lease, dead, claim }: Attempt,
  ): Promise<'done' | { readonly seen: Seen; readonly mayBeDone: boolean; readonly isLost: boolean }> {
    const name = this.#prefix + key
    const own = change.clients.get(this.#client) ?? []
    const others = [...change.clients]
      .filter(([client]) => client !== this.#client)
      .map(([client, pushes]) => ({ client, pushes, inbox: inboxOf(this.#connection.prefix, client) }))
    const writes = others.flatMap(({ inbox, pushes }) => (pushes.length === 0 ? [] : [put(inbox, JSON.stringify(pushes), 'same')]))
    if (lease !== undefined) writes.push(put(name, writeValue(change.state, now, lease), lease.id))
    // The lease, too: after a loss of data, etcd gives the same revisions again.
    const unchanged = [when.revisionIs(name, seen.revision), when.leaseIs(name, seen.lease)]
    if (lease !== undefined) unchanged.push(this.#claims.allow(key, claim))
    if (claim !== null) writes.push(this.#claims.removal(key))
    const request = transaction([...unchanged, ...others.map(({ inbox }) => when.exists(inbox))], writes, [
      get(name),
      ...others.map(({ inbox }) => get(inbox)),
    ])
    let sent: Answered<TransactionAnswer>
    try {
      sent = await this.#connection.write(what, request)
    } catch (error) {
      // Waiters of this process are told by it, not by etcd.
      if (own.length > 0 && mayBeApplied(error)) this.#wake.tellGap()
      if (lease === undefined || !failedFor('lease-unknown', error)) throw error
      this.#leases.drop(lease)
      return { seen, mayBeDone: mayBeApplied(error), isLost: false }
    }
    const { answer, wasRepeated } = sent
    if (answer.succeeded) {
      if (lease !== undefined) this.#remember(key, { revision: answer.revision, lease: lease.id, state: change.state })
      this.#wake.tell(own)
      return 'done'
    }
    const [[item] = [], ...inboxes] = answer.found
    if (wasRepeated && own.length > 0) this.#wake.tellGap()
    const found = await this.#read(what, key, item, performance.now())
    for (const [index, { client }] of others.entries()) if (inboxes[index]?.length === 0) dead.set(client, found.state.lastSerial)
    return { seen: found, mayBeDone: wasRepeated, isLost: true }
  }

  /** Each end is the earliest of those that are safe: by this reading, by the age of the value, by earlier readings, and by its origin. */
  async #read(what: string, key: string, item: KeyValue | undefined, readAt: number): Promise<Seen> {
    if (item === undefined) {
      this.#seen.delete(key)
      return absent
    }
    const value = readValue(item.key, item.value)
    const isFresh = value.isIdle || Math.abs(Date.now() - value.wallMs) < freshMs
    const writtenAt = isFresh ? readAt : Math.min(readAt, (await this.#leases.begunAt(what, item.lease)) + value.leaseAgeMs)
    const state = value.stateFrom(writtenAt)
    const before = (this.#seen.get(key) ?? absent).state
    keepEarlierEnds(state.holders, before.holders, (one, other) => one.token === other.token)
    keepEarlierEnds(state.queue, before.queue, () => true)
    await this.#keepFirstEnds(what, state.holders)
    await this.#keepFirstEnds(what, state.queue)
    return this.#remember(key, { revision: item.revision, lease: item.lease, state })
  }

  /** The wall clock only tells which ends are worth a question to etcd. */
  async #keepFirstEnds<E extends Entry>(what: string, entries: Map<string, E>): Promise<void> {
    const wallAheadMs = Date.now() - performance.now()
    const doubtful = new Set<bigint>()
    for (const { origin, endsAt } of entries.values())
      if (origin !== null && Math.abs(endsAt + wallAheadMs - origin.askedWallMs - origin.endAgeMs) >= freshMs) doubtful.add(origin.lease)
    if (doubtful.size === 0) return
    const asking = [...doubtful].slice(0, originsMax).map(async (lease) => [lease, await this.#leases.begunAt(what, lease)] as const)
    const begun = new Map(await Promise.all(asking))
    for (const [id, entry] of entries) {
      if (entry.origin === null) continue
      const endsAt = (begun.get(entry.origin.lease) ?? Number.POSITIVE_INFINITY) + entry.origin.endAgeMs
      if (endsAt < entry.endsAt) entries.set(id, { ...entry, endsAt })
    }
  }

  #remember(key: string, seen: Seen): Seen {
    this.#seen.delete(key)
    this.#seen.set(key, seen)
    dropOldest(this.#seen, rememberedMax)
    return seen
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
