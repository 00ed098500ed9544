/**
 * Hands out the pooled connections of one PostgreSQL database. A connection to a standby server is never handed out.
 *
 * Each branch holds one slot of a semaphore while it uses a connection. Once prepared branches may exist, one slot is
 * reserved, so that a connection is available to commit or roll back those branches.
 */
import { poolTimeoutMessage, postgresError } from '../../connections/postgres/errors.ts'
import type { ConnectionPool } from '../../connections/postgres/connection-pool.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import { transientReadOnlyError } from '../../connections/read-only-server.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import { abortError } from '../sql/abort-error.ts'

export class Connections {
  readonly pool: ConnectionPool
  readonly #name: string
  /** Branches wait here and not in the pool, so that calls such as COMMIT PREPARED do not queue behind them. */
  readonly #slots: Semaphore
  /** 'owed' means that the next slot to be released becomes the reserved slot. */
  #reserve: 'needless' | 'possible' | 'owed' | 'kept'

  /** `branchesMax` is the maximum number of concurrent transactions, if the caller enforces such a limit. */
  constructor(pool: ConnectionPool, branchesMax = Number.POSITIVE_INFINITY, slots = pool.max) {
    this.pool = pool
    this.#name = pool.options.name
    this.#slots = new Semaphore(slots)
    // If the pool has a connection for every transaction, COMMIT PREPARED can use the one that its branch released.
    this.#reserve = pool.max > 1 && pool.max < branchesMax ? 'possible' : 'needless'
  }

  /** Returns a view of the same pool, whose `acquireForBranch` holds at most `slots` connections at a time. */
  limitedTo(slots: number): Connections {
    return new Connections(this.pool, slots, slots)
  }

  /** `signal` cancels the wait. Rejects if the server is a replica, because a replica may return stale data. */
  acquire(signal?: AbortSignal): Promise<PostgresConnection> {
    return withAbort(this.#acquireFromPrimary(), signal, () => this.#throwAborted(signal), release)
  }

  /** Like `acquire`, but never uses the reserved slot. */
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

  /** Reserves the slot permanently. Otherwise, branches that wait for a prepared branch's row could take every connection. */
  reserve(): void {
    if (this.#reserve === 'possible') this.#reserve = this.#slots.tryAcquire() ? 'kept' : 'owed'
  }

  readonly #releaseSlot = (): void => {
    if (this.#reserve === 'owed') this.#reserve = 'kept'
    else this.#slots.release()
  }

  /** Returns how many milliseconds of `connectTimeoutMs` remain. */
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
      // The slot may have been granted in the same turn of the event loop in which the wait was cancelled.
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
