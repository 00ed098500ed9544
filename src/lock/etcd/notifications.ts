/**
 * How waiters are woken. A client that waits has an *inbox*: a key that it watches, attached to
 * a lease of etcd that it renews. Whoever grants a lock writes to the inbox in the same
 * transaction, and skips a waiter whose inbox is gone.
 *
 *   deaf ── open() ──> opening ──> listening ── its lease or its watch is lost ──> deaf
 *
 * A watch that breaks goes on after the last change that it has told. When the client becomes
 * deaf it tells a gap: its waiters ask again, and that opens the inbox anew.
 *
 * The end of an inbox takes no lock from a holder, who may be alive and only cut off.
 */
import type { EtcdConnection } from '../../connections/etcd/connection.ts'
import { grantLease, put, renewLease, transaction, type WatchResponse } from '../../connections/etcd/requests.ts'
import { pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { LockEvents } from '../contract.ts'
import type { Push } from './state.ts'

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
    // One of its own: a busy connection with TLS starves a watch (etcd-io/etcd#15402).
    const connection = this.#mainConnection.duplicate()
    const session = new Lifetime()
    const removeCloseListener = this.#lifetime.onClose(() => session.end())
    session.onClose(() => {
      removeCloseListener()
      detach(this.#lifetime.track(connection.close()))
    })
    try {
      const { lease, seconds } = await connection.call(operation, grantLease(Math.ceil(this.#ttlMs / 1_000)))
      // A renewal that fails also moves the connection, and so the watch, away from a member that has fallen silent.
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

  /** Resolves when the watch is set up, and keeps it up until the session ends. */
  async #watch(connection: EtcdConnection, session: Lifetime, from: bigint): Promise<void> {
    let after = from
    const onWatchResponse = ({ revision, isCompacted, changes }: WatchResponse): void => {
      for (const change of changes) {
        if (change.revision <= after) continue
        after = change.revision
        // A deleted key has no lease.
        if (change.lease === 0n) return session.end()
        this.dispatch(parsePushes(change.value))
      }
      // A revision that went back: etcd was restored from a backup, and would keep silent until it has caught up.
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
        // If etcd has lost data meanwhile, it has lost waiters, too.
        this.reportGap()
      }
    }
    detach(this.#lifetime.track(resume().catch(() => session.end())))
  }
}

function parsePushes(value: Buffer): Push[] {
  return value.length === 0 ? [] : (JSON.parse(value.toString()) as Push[])
}
