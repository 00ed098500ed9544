/**
 * Who of a database gets a connection of its pool: nobody one to a standby, and no
 * branch the last one, once the end of a prepared branch may need it.
 */
import { poolTimeoutMessage, postgresError } from '../../connections/postgres/errors.ts'
import type { ConnectionPool } from '../../connections/postgres/pool.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import { transientReadOnlyError } from '../../connections/read-only-server.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import { abortError } from '../sql/abort-error.ts'

export class Connections {
  readonly pool: ConnectionPool
  readonly #name: string
  /** Branches wait here and not in the pool, where calls about transactions would stand behind them. */
  readonly #slots: Semaphore
  /** 'owed': the next place that is given back becomes the reserve. */
  #reserve: 'needless' | 'possible' | 'owed' | 'kept'

  /** `branchesMax`: transactions at the same time, at most, where the caller bounds them. */
  constructor(pool: ConnectionPool, branchesMax = Number.POSITIVE_INFINITY) {
    this.pool = pool
    this.#name = pool.options.name
    this.#slots = new Semaphore(pool.max)
    // With a connection for each transaction, the end of a prepared branch finds the one that the branch gave back.
    this.#reserve = pool.max > 1 && pool.max < branchesMax ? 'possible' : 'needless'
  }

  /** `signal` ends the wait. A standby is refused: what it answers may be old. */
  acquire(signal?: AbortSignal): Promise<PostgresConnection> {
    return withAbort(this.#acquireFromPrimary(), signal, () => this.#throwAborted(signal), release)
  }

  /** As `acquire`, but not the connection that `reserve` keeps free. */
  async acquireForBranch(signal?: AbortSignal): Promise<PostgresConnection> {
    const remainingMs = this.#slots.tryAcquire() ? null : await this.#waitForSlot(signal)
    try {
      const connection = await (remainingMs === null
        ? this.acquire(signal)
        : withTimeout(this.acquire(signal), remainingMs, this.#throwPoolExhausted, release))
      connection.onEnd(this.#releaseSlot)
      return connection
    } catch (error) {
      this.#releaseSlot()
      throw error
    }
  }

  /** Takes one place for good: all branches may wait for a row of a prepared one, whose end needs a connection. */
  reserve(): void {
    if (this.#reserve === 'possible') this.#reserve = this.#slots.tryAcquire() ? 'kept' : 'owed'
  }

  readonly #releaseSlot = (): void => {
    if (this.#reserve === 'owed') this.#reserve = 'kept'
    else this.#slots.release()
  }

  /** Gives what is left of `connectTimeoutMs`. */
  async #waitForSlot(signal: AbortSignal | undefined): Promise<number> {
    const { lifetime, options } = this.pool
    const deadline = performance.now() + options.connectTimeoutMs
    const cancellation = new AbortController()
    const slot = this.#slots.acquire(cancellation.signal)
    const onAbort = (): never => this.#throwAborted(signal)
    try {
      await withTimeout(withAbort(lifetime.untilClosed(slot), signal, onAbort), options.connectTimeoutMs, this.#throwPoolExhausted)
      return Math.max(0, Math.ceil(deadline - performance.now()))
    } catch (error) {
      cancellation.abort(null)
      // It may have got the place in this very turn.
      if (await slot) this.#releaseSlot()
      throw error
    }
  }

  async #acquireFromPrimary(): Promise<PostgresConnection> {
    const connection = await this.pool.acquire()
    if (!connection.serverInfo.standby) return connection
    connection.release()
    throw transientReadOnlyError({
      message: `PostgreSQL '${this.#name}' is a standby. It accepts no writes, and may lack the latest writes. Use the url of the primary.`,
      details: { database: this.#name },
    })
  }

  #throwAborted(signal: AbortSignal | undefined): never {
    throw abortError(`PostgreSQL '${this.#name}'`, signal)
  }

  readonly #throwPoolExhausted = (): never => {
    throw postgresError(this.#name, new Error(poolTimeoutMessage), 'connect')
  }
}

const release = (unwanted: PostgresConnection): void => unwanted.release()
