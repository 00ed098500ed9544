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
import { grantLease, put, renewLease, transaction, type WatchAnswer } from '../../connections/etcd/requests.ts'
import { pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { LockEvents } from '../contract.ts'
import type { Push } from './state.ts'

const what = 'listening for locks'
const renewalsPerLease = 4
const watchPauseMs = 20

export const inboxOf = (prefix: string, client: string): string => `${prefix}client/${client}`

export class EtcdLockWake {
  readonly #main: EtcdConnection
  readonly #inbox: string
  readonly #ttlMs: number
  readonly #life: Lifetime
  #events: LockEvents | null = null
  #opening: Promise<void> | null = null
  #isListening = false

  constructor(main: EtcdConnection, life: Lifetime, client: string, ttlMs: number) {
    this.#main = main
    this.#life = life
    this.#inbox = inboxOf(main.prefix, client)
    this.#ttlMs = ttlMs
  }

  get isListening(): boolean {
    return this.#isListening
  }

  listen(events: LockEvents): void {
    this.#events = events
  }

  tell(pushes: readonly Push[]): void {
    for (const [id, token] of pushes) {
      if (token === undefined) this.#events?.broken(id)
      else this.#events?.granted(id, token)
    }
  }

  tellGap(): void {
    if (!this.#life.isOver) this.#events?.gap()
  }

  open(): Promise<void> {
    if (this.#isListening) return Promise.resolve()
    this.#opening ??= this.#life
      .call(() => this.#open())
      .finally(() => {
        this.#opening = null
      })
    return this.#opening
  }

  async #open(): Promise<void> {
    // One of its own: a busy connection with TLS starves a watch (etcd-io/etcd#15402).
    const connection = this.#main.another()
    const session = new Lifetime()
    const disown = this.#life.atClose(() => session.end())
    session.atClose(() => {
      disown()
      detach(this.#life.keep(connection.close()))
    })
    try {
      const { lease, seconds } = await connection.call(what, grantLease(Math.ceil(this.#ttlMs / 1_000)))
      // A renewal that fails also moves the connection, and so the watch, away from a member that has fallen silent.
      session.every((seconds * 1_000) / renewalsPerLease, 'idle', async () => {
        if (!(await connection.call(what, renewLease(lease)).catch(() => true))) session.end()
      })
      const { revision } = await connection.call(what, transaction([], [put(this.#inbox, '', lease)]))
      await this.#watch(connection, session, revision)
    } catch (error) {
      session.end()
      throw error
    }
    this.#isListening = true
    session.atClose(() => {
      this.#isListening = false
      this.tellGap()
    })
  }

  /** Resolves when the watch is set up, and keeps it up until the session ends. */
  async #watch(connection: EtcdConnection, session: Lifetime, from: bigint): Promise<void> {
    let after = from
    const hear = ({ revision, isCompacted, changes }: WatchAnswer): void => {
      for (const change of changes) {
        if (change.revision <= after) continue
        after = change.revision
        // A deleted key has no lease.
        if (change.lease === 0n) return session.end()
        this.tell(pushesIn(change.value))
      }
      // A revision that went back: etcd was restored from a backup, and would keep silent until it has caught up.
      if (isCompacted || (isResumed && revision < after)) session.end()
    }
    let isResumed = false
    let stream = await connection.watch(what, this.#inbox, after, hear)
    const resume = async (): Promise<void> => {
      isResumed = true
      for (;;) {
        await stream.ended
        await pause(watchPauseMs, session.signal)
        stream = await connection.watch(what, this.#inbox, after, hear)
        // If etcd has lost data meanwhile, it has lost waiters, too.
        this.tellGap()
      }
    }
    detach(this.#life.keep(resume().catch(() => session.end())))
  }
}

function pushesIn(value: Buffer): Push[] {
  return value.length === 0 ? [] : (JSON.parse(value.toString()) as Push[])
}
