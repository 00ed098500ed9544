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
import { MysqlSessions, type ServerInfo, type AcquireOptions } from '../../connections/mysql/sessions.ts'
import type { Connection } from '../../connections/mysql/connection.ts'
import type { ErrorContext } from '../../connections/mysql/errors.ts'
import { endPool } from '../../connections/mysql/pool.ts'
import { rowsOf } from '../../connections/mysql/results.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { type Layout, layoutColumn, layoutOf, type Layouts, layoutsIn } from './system-tables/layout.ts'
import { type QueryFunction, assertTablesIn } from './system-tables/location.ts'

/** How long a call outside of branches waits for a row lock, in seconds. */
export const auxiliaryLockWaitS = 1

export interface PoolsOptions {
  readonly name: string
  /** Host, port and database, without credentials. */
  readonly address: string
  /** The database of Headrace's tables; null for the user's. */
  readonly headraceSchema: string | null
  readonly branches: { readonly pool: Pool; readonly max: number }
  /** For everything outside of branches; the same pool when it was handed over. */
  readonly auxiliary: { readonly pool: Pool; readonly max: number }
  /** Pools to end on close: those made here. */
  readonly owned: readonly Pool[]
  readonly connectTimeoutMs: number
  /** For calls outside of branches. */
  readonly statementTimeoutMs: number
  /** As in `ConnectOptions`. */
  readonly idleMsMin: number
}

/** Before the first connection. */
const unknownServer: ServerInfo = { mariadb: false, row: undefined }

export class Pools {
  readonly context: ErrorContext
  readonly #options: PoolsOptions
  readonly #branches: MysqlSessions
  readonly #auxiliary: MysqlSessions
  /** One more of the pool of `#auxiliary`: a kill must not wait behind the statements that it is to end. */
  readonly #kills: MysqlSessions
  /** Connections of prepared branches, the oldest first. At most as many as branches. */
  readonly #attached = new Map<string, Connection>()
  readonly #layouts: Layouts
  /** The database that `headraceSchema` names, until its tables are known to be those of the user's. */
  #unverifiedDatabase: string | null
  #verifiedLayout: Layout | null = null

  /** The end of `lifetime` closes the connections in use. */
  constructor(options: PoolsOptions, lifetime: Lifetime) {
    this.#options = options
    this.#layouts = layoutsIn(options.headraceSchema)
    this.#unverifiedDatabase = options.headraceSchema
    this.context = { name: options.name, address: options.address }
    const common = {
      context: this.context,
      lifetime,
      idleMsMin: options.idleMsMin,
      serverInfoColumns: layoutColumn(options.headraceSchema),
      killQuery: (busy: Connection) => this.#killQuery(busy),
    }
    this.#branches = new MysqlSessions({ ...options.branches, ...common, closeSpare: () => this.#evictOldestAttached() })
    this.#auxiliary = new MysqlSessions({ ...options.auxiliary, ...common, closeSpare: () => {} })
    this.#kills = new MysqlSessions({ pool: options.auxiliary.pool, max: 1, ...common, closeSpare: () => {} })
  }

  get server(): ServerInfo {
    return this.#branches.server ?? this.#auxiliary.server ?? unknownServer
  }

  /** Of Headrace's tables in the database; known with the first connection. */
  get layout(): Layout {
    return this.#verifiedLayout ?? layoutOf(this.server.row, this.#layouts)
  }

  acquireForBranch(use: AcquireOptions): Promise<Connection> {
    const acquiring = this.#branches.acquire(use)
    if (this.#unverifiedDatabase === null) return acquiring
    return acquiring.then(async (connection) => {
      try {
        await this.#verifyLocation(connection, use.signal)
        return connection
      } catch (error) {
        connection.release()
        throw error
      }
    })
  }

  /** On a connection outside of any branch, which is given back. */
  withConnection<T>(run: (connection: Connection) => Promise<T>): Promise<T> {
    return this.withUnverifiedConnection(
      this.#unverifiedDatabase === null ? run : (connection) => this.#verifyLocation(connection).then(() => run(connection)),
    )
  }

  /** As `aside`, for what does not rely on Headrace's tables. */
  async withUnverifiedConnection<T>(run: (connection: Connection) => Promise<T>, readOnly = false): Promise<T> {
    const { statementTimeoutMs, connectTimeoutMs } = this.#options
    const timeoutMs = Math.max(statementTimeoutMs, connectTimeoutMs)
    const connection = await this.#auxiliary.acquire({ timeoutMs, lockWaitS: auxiliaryLockWaitS, readOnly, needsLatestWrites: true })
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

  async #verifyLocation(connection: Connection, signal?: AbortSignal): Promise<void> {
    const systemDatabase = this.#unverifiedDatabase
    if (systemDatabase === null) return
    const options = { timeoutMs: this.#options.statementTimeoutMs, signal, shape: 'the place of the tables of Headrace' }
    const query: QueryFunction = async (text) => rowsOf((await connection.run(text, options))[0])
    await assertTablesIn(query, this.context.name, systemDatabase)
    // They may have come there after the first connection.
    this.#verifiedLayout = layoutOf((await query(`select ${layoutColumn(systemDatabase)}`))[0], this.#layouts)
    this.#unverifiedDatabase = null
  }

  /** Within a bound of its own: whoever interrupts waits for it. */
  async #killQuery({ id, state: { sessionLockName } }: Connection): Promise<void> {
    const options = { timeoutMs: this.#options.connectTimeoutMs, interruptible: false }
    const connection = await this.#kills.acquire({ timeoutMs: options.timeoutMs, lockWaitS: auxiliaryLockWaitS })
    try {
      // After a failover or a restart, its number is that of somebody else's session.
      if (
        sessionLockName !== null &&
        rowsOf((await connection.run(`select is_used_lock('${sessionLockName}') as id`, options))[0])[0]?.['id'] === null
      )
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
  #evictOldestAttached(): void {
    const [oldest] = this.#attached.keys()
    if (oldest !== undefined) this.detach(oldest)?.destroy()
  }
}
