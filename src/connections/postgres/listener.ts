/**
 * A session that listens for notifications, from when somebody first asks for it.
 *
 *   none ── ready() ──> opening ──> listening ── lost ──> none, and opening again
 *
 * What must hold: a session that breaks, falls silent, or whose server turns read-only
 * is replaced, and then `onReconnected` is called: what was notified meanwhile has reached nobody.
 * Its connection never goes back to a pool, for it would go on listening there.
 */
import { backoffMs } from '../../std/async/backoff.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { PostgresConnection } from './connection.ts'

export interface ListenerOptions<Session> {
  /** The session ends with it. */
  readonly lifetime: Lifetime
  /** Longest time for one statement, in milliseconds. */
  readonly timeoutMs: number
  acquire(): Promise<PostgresConnection>
  /** Makes a new session listen. `ready` gives what it returns. */
  listen(send: (text: string) => Promise<unknown>): Promise<Session>
  onNotification(payload: string): void
  /** Whether a lost session is replaced before somebody asks for one. Default: always. */
  isWanted?(): boolean
  onLost?(): void
  /** A session listens again. */
  onReconnected(): void
}

const reconnectBaseMs = 50
const reconnectMaxMs = 1_000
/** How often a session is asked whether it lives, in milliseconds. */
const heartbeatMs = 5_000

export class PostgresListener<Session = void> {
  readonly #options: ListenerOptions<Session>
  /** Null from the moment in which its session ends. */
  #current: Promise<Session> | null = null

  constructor(options: ListenerOptions<Session>) {
    this.#options = options
  }

  /** Resolves once a session listens. After a failure the next call tries again. */
  ready(): Promise<Session> {
    this.#current ??= this.#open().catch((error: unknown) => {
      this.#current = null
      this.#options.lifetime.throwIfClosed()
      throw error
    })
    return this.#current
  }

  async #open(): Promise<Session> {
    const { lifetime, timeoutMs, acquire, listen, onNotification, onLost } = this.#options
    lifetime.throwIfClosed()
    const connection = await acquire()
    const session = new Lifetime()
    const end = (): void => session.end()
    session.onClose(() => connection.destroy())
    session.onClose(lifetime.onClose(end))
    connection.onLoss(end)
    connection.client.on('notification', ({ payload = '' }) => onNotification(payload))
    let listening: Session
    try {
      listening = await listen((text) => connection.script(text, 'call', timeoutMs))
      // The server may have ended it with its last answer.
      if (connection.lost !== null) throw connection.lost
    } catch (error) {
      end()
      throw error
    }
    // After a switchover the old primary keeps its sessions, and notifies them of nothing.
    session.every(heartbeatMs, 'idle', () => connection.checkReadOnly(timeoutMs).then((isReadOnly) => isReadOnly && end(), end))
    session.onClose(() => {
      this.#current = null
      if (lifetime.isClosed) return
      onLost?.()
      this.#scheduleReconnect(0)
    })
    return listening
  }

  /** Whatever the error: who calls `ready` meanwhile hears it. */
  #scheduleReconnect(attempt: number): void {
    const { lifetime, isWanted, onReconnected } = this.#options
    lifetime.after(backoffMs(attempt, reconnectBaseMs, reconnectMaxMs), 'idle', () =>
      isWanted?.() === false ? undefined : this.ready().then(onReconnected, () => this.#scheduleReconnect(attempt + 1)),
    )
  }
}
