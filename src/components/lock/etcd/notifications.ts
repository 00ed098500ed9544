/**
 * Wakes lock waiters on etcd. A waiting client has an *inbox*: an etcd key that the client watches, attached to an etcd
 * lease that the client renews. The client that grants a lock writes to the waiter's inbox in the same transaction, and
 * skips a waiter whose inbox no longer exists.
 *
 *   closed ── open() ──> opening ──> listening ── the lease or the watch is lost ──> closed
 *
 * An interrupted watch resumes after the last change that it delivered. When the inbox is lost, the client reports that
 * notifications may be missing (a *gap*). Its waiters then repeat their requests, which reopens the inbox.
 *
 * Losing its inbox does not cost a holder its lock, because the holder may be alive and only disconnected.
 */
import type { EtcdConnection } from '../../../connections/etcd/connection.ts'
import { grantLease, put, renewLease, transaction, type WatchResponse } from '../../../connections/etcd/requests.ts'
import { pause } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import type { LockEvents } from '../contract.ts'
import type { Push } from './state-change.ts'

const operation = 'listening for locks'
const renewalsPerLease = 4
const watchPauseMs = 20

export const inboxOf = (prefix: string, client: string): string => `${prefix}client/${client}`

export class EtcdLockNotifications {
  readonly #mainConnection: EtcdConnection
  readonly #inbox: string
  readonly #ttlMs: number
  readonly #lifetime: Lifetime
  #events: LockEvents | null = null
  #opening: Promise<void> | null = null
  #isListening = false

  constructor(mainConnection: EtcdConnection, lifetime: Lifetime, client: string, ttlMs: number) {
    this.#mainConnection = mainConnection
    this.#lifetime = lifetime
    this.#inbox = inboxOf(mainConnection.prefix, client)
    this.#ttlMs = ttlMs
  }

  get isListening(): boolean {
    return this.#isListening
  }

  listen(events: LockEvents): void {
    this.#events = events
  }

  dispatch(pushes: readonly Push[]): void {
    for (const [id, token] of pushes) {
      if (token === undefined) this.#events?.broken(id)
      else this.#events?.granted(id, token)
    }
  }

  reportGap(): void {
    if (!this.#lifetime.isClosed) this.#events?.gap()
  }

  open(): Promise<void> {
    if (this.#isListening) return Promise.resolve()
    this.#opening ??= this.#lifetime
      .call(() => this.#open())
      .finally(() => {
        this.#opening = null
      })
    return this.#opening
  }

  async #open(): Promise<void> {
    // Use a dedicated connection, because a busy TLS connection starves a watch (etcd-io/etcd#15402).
    const connection = this.#mainConnection.duplicate()
    const session = new Lifetime()
    const removeCloseListener = this.#lifetime.onClose(() => session.end())
    session.onClose(() => {
      removeCloseListener()
      detach(this.#lifetime.track(connection.close()))
    })
    try {
      const { lease, seconds } = await connection.call(operation, grantLease(Math.ceil(this.#ttlMs / 1_000)))
      // If a renewal fails because an etcd member is unresponsive, the connection and its watch switch to another member.
      session.every((seconds * 1_000) / renewalsPerLease, 'idle', async () => {
        if (!(await connection.call(operation, renewLease(lease)).catch(() => true))) session.end()
      })
      const { revision } = await connection.call(operation, transaction([], [put(this.#inbox, '', lease)]))
      await this.#watch(connection, session, revision)
    } catch (error) {
      session.end()
      throw error
    }
    this.#isListening = true
    session.onClose(() => {
      this.#isListening = false
      this.reportGap()
    })
  }

  /** Resolves when the watch on the inbox is established, and re-establishes the watch until the session ends. */
  async #watch(connection: EtcdConnection, session: Lifetime, from: bigint): Promise<void> {
    let after = from
    const onWatchResponse = ({ revision, isCompacted, changes }: WatchResponse): void => {
      for (const change of changes) {
        if (change.revision <= after) continue
        after = change.revision
        // A change without an etcd lease is the deletion of the inbox.
        if (change.lease === 0n) return session.end()
        this.dispatch(parsePushes(change.value))
      }
      // If the revision has decreased, etcd was restored from a backup. The watch would deliver nothing until etcd reaches the
      // old revision again.
      if (isCompacted || (isResumed && revision < after)) session.end()
    }
    let isResumed = false
    let stream = await connection.watch(operation, this.#inbox, after, onWatchResponse)
    const resume = async (): Promise<void> => {
      isResumed = true
      for (;;) {
        await stream.ended
        await pause(watchPauseMs, session.signal)
        stream = await connection.watch(operation, this.#inbox, after, onWatchResponse)
        // If etcd lost data while the watch was down, it has also lost the waiters' places in the queue.
        this.reportGap()
      }
    }
    detach(this.#lifetime.track(resume().catch(() => session.end())))
  }
}

function parsePushes(value: Buffer): Push[] {
  return value.length === 0 ? [] : (JSON.parse(value.toString()) as Push[])
}
