/**
 * The session of a client that waits: it listens for its pushes, and holds the
 * advisory lock that shows the others that it is alive.
 *
 * What must hold: `ready` resolves with the number of a session that listens;
 * when the session is lost a new one is opened under a new number, and `gap` is
 * called, because pushes to the old number reach nobody.
 *
 * States: none → opening → listening → lost → opening …, until closed.
 */
import { randomBytes } from 'node:crypto'
import type { LockEvents } from '../contract.ts'
import { backoffMs } from '../../std/backoff.ts'
import { Lifetime } from '../../std/lifetime.ts'

/** The part of a `pg` client that is used here. */
export interface PostgresClient {
  query(query: { readonly text: string; readonly values?: readonly unknown[] }): Promise<{ readonly rows: Record<string, unknown>[] }>
  on(event: 'notification', listener: (message: { readonly payload?: string | undefined }) => void): unknown
  on(event: 'error' | 'end', listener: (error?: Error) => void): unknown
}

export interface OpenSession {
  readonly client: PostgresClient
  /** Called once. */
  end(): void
}

const reconnectBaseMs = 50
const reconnectMaxMs = 1_000
/** How often a silent session is asked whether it lives, in milliseconds. */
const heartbeatMs = 5_000

export class PostgresLockSession {
  readonly #open: () => Promise<OpenSession>
  readonly #within: <T>(what: string, work: Promise<T>) => Promise<T>
  #events: LockEvents | null = null
  #current: Promise<string> | null = null
  readonly #life: Lifetime

  constructor(life: Lifetime, open: () => Promise<OpenSession>, within: <T>(what: string, work: Promise<T>) => Promise<T>) {
    this.#life = life
    this.#open = open
    this.#within = within
  }

  listen(events: LockEvents): void {
    this.#events = events
  }

  /** The number of the session, once it listens. */
  ready(): Promise<string> {
    if (this.#current === null) {
      const opening = this.#start()
      this.#current = opening
      opening.catch(() => {
        // The next waiter tries again.
        if (this.#current === opening) this.#current = null
      })
    }
    return this.#current
  }

  async #start(): Promise<string> {
    this.#life.check()
    const { client, end } = await this.#open()
    const session = new Lifetime(() => new Error('Connection terminated'))
    const lose = (): void => session.end()
    session.atClose(end)
    session.atClose(this.#life.atClose(lose))
    client.on('error', lose)
    client.on('end', lose)
    client.on('notification', ({ payload }) => this.#hear(payload ?? ''))
    const number = (randomBytes(8).readBigUInt64BE() >> 1n).toString()
    try {
      for (const text of [`select pg_advisory_lock(${number})`, `listen headrace_lock_${number}`]) {
        session.check()
        await this.#within('listening for locks', client.query({ text }))
      }
      session.check()
    } catch (error) {
      lose()
      throw error
    }
    session.every(heartbeatMs, 'idle', () => this.#within('a heartbeat', client.query({ text: 'select 1' })).catch(lose))
    session.atClose(() => {
      this.#current = null
      this.#again(0)
    })
    return number
  }

  #again(attempt: number): void {
    this.#life.after(backoffMs(attempt, reconnectBaseMs, reconnectMaxMs), 'idle', () =>
      this.ready().then(
        () => this.#events?.gap(),
        () => this.#again(attempt + 1),
      ),
    )
  }

  #hear(payload: string): void {
    const [word, value, id] = payload.split(' ')
    if (id === undefined) return
    if (word === 'g') this.#events?.granted(id, Number(value))
    else if (word === 'b') this.#events?.broken(id)
  }
}
