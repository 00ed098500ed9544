/**
 * A session that listens for notifications, from when somebody first asks for it.
 *
 *   none ── ready() ──> opening ──> listening ── lost ──> none, and opening again
 *
 * What must hold: a session that breaks, falls silent, or whose server turns read-only
 * is replaced, and then `gap` is called: what was notified meanwhile has reached nobody.
 * Its connection never goes back to a pool, for it would go on listening there.
 */
import { backoffMs } from '../../std/async/backoff.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { PostgresConnection } from './connection.ts'

export interface ListenerOptions<Session> {
  /** The session ends with it. */
  readonly life: Lifetime
  /** Longest time for one statement, in milliseconds. */
  readonly timeoutMs: number
  take(): Promise<PostgresConnection>
  /** Makes a new session listen. `ready` gives what it returns. */
  listen(send: (text: string) => Promise<unknown>): Promise<Session>
  hear(payload: string): void
  /** Whether a lost session is replaced before somebody asks for one. Default: always. */
  isWanted?(): boolean
  lost?(): void
  /** A session listens again. */
  gap(): void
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
      this.#options.life.check()
      throw error
    })
    return this.#current
  }

  async #open(): Promise<Session> {
    const { life, timeoutMs, take, listen, hear, lost } = this.#options
    life.check()
    const connection = await take()
    const session = new Lifetime()
    const end = (): void => session.end()
    session.atClose(() => connection.destroy())
    session.atClose(life.atClose(end))
    connection.atLoss(end)
    connection.client.on('notification', ({ payload = '' }) => hear(payload))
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
    session.every(heartbeatMs, 'idle', () => connection.askReadOnly(timeoutMs).then((isReadOnly) => isReadOnly && end(), end))
    session.atClose(() => {
      this.#current = null
      if (life.isOver) return
      lost?.()
      this.#openAgain(0)
    })
    return listening
  }

  /** Whatever the error: who calls `ready` meanwhile hears it. */
  #openAgain(attempt: number): void {
    const { life, isWanted, gap } = this.#options
    life.after(backoffMs(attempt, reconnectBaseMs, reconnectMaxMs), 'idle', () =>
      isWanted?.() === false ? undefined : this.ready().then(gap, () => this.#openAgain(attempt + 1)),
    )
  }
}
