/**
 * The connections of a participant, by what they are for.
 *
 * Branches run on connections of their own. The one that prepared a branch stays
 * with it, since it ends the branch without a look at the server's list; it is
 * let go when another branch needs the connection, on failure, and on close.
 * Everything else (markers, decisions, recovery, reads) runs on a few other
 * connections, so that it works while every branch is taken.
 */
import type { Pool } from 'mysql2/promise'
import { Connections, type Server, type Use } from '../../connections/mysql/sessions.ts'
import type { Connection } from '../../connections/mysql/connection.ts'
import type { ErrorContext } from '../../connections/mysql/errors.ts'
import { endPool } from '../../connections/mysql/pool.ts'
import { rowsOf } from '../../connections/mysql/results.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { type Layout, layoutColumn, layoutOf, type Layouts, layoutsIn } from './system-tables/layout.ts'
import { type Ask, mustBeIn } from './system-tables/location.ts'

/** How long a call outside of branches waits for a row lock, in seconds. */
export const asideLockWaitS = 1

export interface PoolsOptions {
  readonly name: string
  /** Host, port and database, without credentials. */
  readonly address: string
  /** The database of Headrace's tables; null for the user's. */
  readonly headraceSchema: string | null
  readonly branches: { readonly pool: Pool; readonly max: number }
  /** For everything outside of branches; the same pool when it was handed over. */
  readonly aside: { readonly pool: Pool; readonly max: number }
  /** Pools to end on close: those made here. */
  readonly owned: readonly Pool[]
  readonly connectTimeoutMs: number
  /** For calls outside of branches. */
  readonly statementTimeoutMs: number
  /** As in `ConnectOptions`. */
  readonly idleMsMin: number
}

/** Before the first connection. */
const unknownServer: Server = { mariadb: false, row: undefined }

export class Pools {
  readonly context: ErrorContext
  readonly #options: PoolsOptions
  readonly #branches: Connections
  readonly #aside: Connections
  /** One more of the pool of `#aside`: a kill must not wait behind the statements that it is to end. */
  readonly #kills: Connections
  /** Connections of prepared branches, the oldest first. At most as many as branches. */
  readonly #attached = new Map<string, Connection>()
  readonly #layouts: Layouts
  /** The database that `headraceSchema` names, until its tables are known to be those of the user's. */
  #unproven: string | null
  #provenLayout: Layout | null = null

  /** The end of `life` closes the connections in use. */
  constructor(options: PoolsOptions, life: Lifetime) {
    this.#options = options
    this.#layouts = layoutsIn(options.headraceSchema)
    this.#unproven = options.headraceSchema
    this.context = { name: options.name, address: options.address }
    const common = {
      context: this.context,
      life,
      idleMsMin: options.idleMsMin,
      asks: layoutColumn(options.headraceSchema),
      killQuery: (busy: Connection) => this.#killQuery(busy),
    }
    this.#branches = new Connections({ ...options.branches, ...common, spare: () => this.#spare() })
    this.#aside = new Connections({ ...options.aside, ...common, spare: () => {} })
    this.#kills = new Connections({ pool: options.aside.pool, max: 1, ...common, spare: () => {} })
  }

  get server(): Server {
    return this.#branches.server ?? this.#aside.server ?? unknownServer
  }

  /** Of Headrace's tables in the database; known with the first connection. */
  get layout(): Layout {
    return this.#provenLayout ?? layoutOf(this.server.row, this.#layouts)
  }

  forBranch(use: Use): Promise<Connection> {
    const taking = this.#branches.acquire(use)
    if (this.#unproven === null) return taking
    return taking.then(async (connection) => {
      try {
        await this.#prove(connection, use.signal)
        return connection
      } catch (error) {
        connection.release()
        throw error
      }
    })
  }

  /** On a connection outside of any branch, which is given back. */
  aside<T>(run: (connection: Connection) => Promise<T>): Promise<T> {
    return this.withoutTables(this.#unproven === null ? run : (connection) => this.#prove(connection).then(() => run(connection)))
  }

  /** As `aside`, for what does not rely on Headrace's tables. */
  async withoutTables<T>(run: (connection: Connection) => Promise<T>, readOnly = false): Promise<T> {
    const { statementTimeoutMs, connectTimeoutMs } = this.#options
    const timeoutMs = Math.max(statementTimeoutMs, connectTimeoutMs)
    const connection = await this.#aside.acquire({ timeoutMs, lockWaitS: asideLockWaitS, readOnly, readsLast: true })
    try {
      return await run(connection)
    } finally {
      connection.release()
    }
  }

  /** Keeps the connection of a prepared branch. */
  attach(gid: string, connection: Connection): void {
    this.#attached.set(gid, connection)
  }

  detach(gid: string): Connection | null {
    const connection = this.#attached.get(gid)
    this.#attached.delete(gid)
    return connection ?? null
  }

  end(): void {
    this.#attached.clear()
    for (const pool of this.#options.owned) endPool(pool)
  }

  async #prove(connection: Connection, signal?: AbortSignal): Promise<void> {
    const place = this.#unproven
    if (place === null) return
    const options = { timeoutMs: this.#options.statementTimeoutMs, signal, shape: 'the place of the tables of Headrace' }
    const ask: Ask = async (text) => rowsOf((await connection.run(text, options))[0])
    await mustBeIn(ask, this.context.name, place)
    // They may have come there after the first connection.
    this.#provenLayout = layoutOf((await ask(`select ${layoutColumn(place)}`))[0], this.#layouts)
    this.#unproven = null
  }

  /** Within a bound of its own: whoever interrupts waits for it. */
  async #killQuery({ id, state: { mark } }: Connection): Promise<void> {
    const options = { timeoutMs: this.#options.connectTimeoutMs, interruptible: false }
    const connection = await this.#kills.acquire({ timeoutMs: options.timeoutMs, lockWaitS: asideLockWaitS })
    try {
      // After a failover or a restart, its number is that of somebody else's session.
      if (mark !== null && rowsOf((await connection.run(`select is_used_lock('${mark}') as id`, options))[0])[0]?.['id'] === null)
        throw new HeadraceError(
          'engine-unavailable',
          `MySQL '${this.context.name}' does not have the session whose statement should be cancelled.`,
        )
      await connection.run(`kill query ${id}`, options)
    } finally {
      connection.release()
    }
  }

  /** Lets the oldest prepared branch go: closing its connection keeps it prepared, for anybody to end. */
  #spare(): void {
    const [oldest] = this.#attached.keys()
    if (oldest !== undefined) this.detach(oldest)?.destroy()
  }
}
