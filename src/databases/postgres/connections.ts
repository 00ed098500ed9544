/**
 * Who of a database gets a connection of its pool: nobody one to a standby, and no
 * branch the last one, once the end of a prepared branch may need it.
 */
import { noneFreeText, postgresError } from '../../connections/postgres/errors.ts'
import type { ConnectionPool } from '../../connections/postgres/pool.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import { readOnlyNow } from '../../connections/read-only-server.ts'
import { Permits } from '../../std/async/semaphore.ts'
import { unless, within } from '../../std/async/timeout.ts'
import { givenUp } from '../sql/abort-error.ts'

export class Connections {
  readonly pool: ConnectionPool
  readonly #name: string
  /** Branches wait here and not in the pool, where calls about transactions would stand behind them. */
  readonly #places: Permits
  /** 'owed': the next place that is given back becomes the reserve. */
  #reserve: 'needless' | 'possible' | 'owed' | 'kept'

  /** `branchesMax`: transactions at the same time, at most, where the caller bounds them. */
  constructor(pool: ConnectionPool, branchesMax = Number.POSITIVE_INFINITY) {
    this.pool = pool
    this.#name = pool.options.name
    this.#places = new Permits(pool.max)
    // With a connection for each transaction, the end of a prepared branch finds the one that the branch gave back.
    this.#reserve = pool.max > 1 && pool.max < branchesMax ? 'possible' : 'needless'
  }

  /** `signal` ends the wait. A standby is refused: what it answers may be old. */
  take(signal?: AbortSignal): Promise<PostgresConnection> {
    return unless(this.#take(), signal, () => this.#giveUp(signal), release)
  }

  /** As `take`, but not the connection that `reserve` keeps free. */
  async takeForBranch(signal?: AbortSignal): Promise<PostgresConnection> {
    const leftMs = this.#places.takeNow() ? null : await this.#waitForPlace(signal)
    try {
      const connection = await (leftMs === null ? this.take(signal) : within(this.take(signal), leftMs, this.#noneFree, release))
      connection.atEnd(this.#givePlace)
      return connection
    } catch (error) {
      this.#givePlace()
      throw error
    }
  }

  /** Takes one place for good: all branches may wait for a row of a prepared one, whose end needs a connection. */
  reserve(): void {
    if (this.#reserve === 'possible') this.#reserve = this.#places.takeNow() ? 'kept' : 'owed'
  }

  readonly #givePlace = (): void => {
    if (this.#reserve === 'owed') this.#reserve = 'kept'
    else this.#places.give()
  }

  /** Gives what is left of `connectTimeoutMs`. */
  async #waitForPlace(signal: AbortSignal | undefined): Promise<number> {
    const { life, options } = this.pool
    const until = performance.now() + options.connectTimeoutMs
    const left = new AbortController()
    const place = this.#places.take(left.signal)
    const refuse = (): never => this.#giveUp(signal)
    try {
      await within(unless(life.during(place), signal, refuse), options.connectTimeoutMs, this.#noneFree)
      return Math.max(0, Math.ceil(until - performance.now()))
    } catch (error) {
      left.abort(null)
      // It may have got the place in this very turn.
      if (await place) this.#givePlace()
      throw error
    }
  }

  async #take(): Promise<PostgresConnection> {
    const connection = await this.pool.take()
    if (!connection.greeting.standby) return connection
    connection.release()
    throw readOnlyNow({
      message: `PostgreSQL '${this.#name}' is a standby. It accepts no writes, and may lack the latest writes. Use the url of the primary.`,
      details: { database: this.#name },
    })
  }

  #giveUp(signal: AbortSignal | undefined): never {
    throw givenUp(`PostgreSQL '${this.#name}'`, signal)
  }

  readonly #noneFree = (): never => {
    throw postgresError(this.#name, new Error(noneFreeText), 'connect')
  }
}

const release = (unwanted: PostgresConnection): void => unwanted.release()
