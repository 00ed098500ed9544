/**
 * Manages the connections of a MySQL participant, separated by purpose.
 *
 * Branches run on dedicated connections. A prepared branch keeps its connection, because that connection can finish the
 * branch without querying the server's list of prepared branches. The connection is closed when another branch needs
 * its slot, after a failure, and when the participant closes.
 *
 * All other work (markers, decisions, recovery, reads) runs on a few auxiliary connections, so that it proceeds while
 * all branch connections are in use.
 */
import type { Pool } from 'mysql2/promise'
import { MysqlSessions, type ServerInfo, type AcquireOptions } from '../../connections/mysql/sessions.ts'
import type { Connection } from '../../connections/mysql/connection.ts'
import type { ErrorContext } from '../../connections/mysql/errors.ts'
import type { ConnectionBudget } from '../../connections/connection-budget.ts'
import { asBudgetedPool, endPool } from '../../connections/mysql/pool.ts'
import { rowsOf } from '../../connections/mysql/results.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { needsCheck, VariableGuard, variablesOf } from './methods/session-variables.ts'
import { type Layout, layoutColumn, layoutOf, type Layouts, layoutsIn } from './system-tables/table-name-layouts.ts'
import { type QueryFunction, assertTablesIn } from './system-tables/location.ts'

/** How long a call outside a branch waits for a row lock, in seconds. */
export const auxiliaryLockWaitS = 1

export interface PoolsOptions {
  readonly name: string
  /** Host, port and database, without credentials. */
  readonly address: string
  /** The database that contains Headrace's tables, or null if they are in the user's database. */
  readonly headraceSchema: string | null
  readonly branches: { readonly pool: Pool; readonly max: number }
  /** If the user supplied a pool, this is the same pool as `branches`. */
  readonly auxiliary: { readonly pool: Pool; readonly max: number }
  /** The pools that Headrace created itself, and must close on shutdown. */
  readonly owned: readonly Pool[]
  readonly budget?: ConnectionBudget | undefined
  readonly multiStatements: boolean
  readonly connectTimeoutMs: number
  /** The timeout of statements outside branches. */
  readonly statementTimeoutMs: number
  /** How long a branch may stay idle between statements, in milliseconds. See `ConnectOptions`. */
  readonly idleMsMin: number
}

/** The placeholder for the server's properties until the first connection is open. */
const unknownServer: ServerInfo = { mariadb: false, row: undefined }

export class Pools {
  readonly context: ErrorContext
  readonly #options: PoolsOptions
  readonly #branches: MysqlSessions
  readonly #auxiliary: MysqlSessions
  /** One extra connection for KILL QUERY, because a kill must not queue behind the statements that it has to cancel. */
  readonly #kills: MysqlSessions
  /** The connections of prepared branches by gid, oldest first. Their number is limited by the size of the branch pool. */
  readonly #attached = new Map<string, Connection>()
  readonly #variables: VariableGuard
  readonly #layouts: Layouts
  /** The option `headraceSchema`, until the tables there are verified to belong to the user's database. */
  #unverifiedDatabase: string | null
  #verifiedLayout: Layout | null = null

  /** When `lifetime` is closed, the connections that are in use are closed too. */
  constructor(options: PoolsOptions, lifetime: Lifetime) {
    this.#options = options
    this.#variables = new VariableGuard(options.multiStatements, () => this.server.mariadb)
    this.#layouts = layoutsIn(options.headraceSchema)
    this.#unverifiedDatabase = options.headraceSchema
    this.context = { name: options.name, address: options.address }
    for (const pool of options.owned) options.budget?.add(asBudgetedPool(pool), lifetime)
    const common = {
      context: this.context,
      lifetime,
      budget: options.budget,
      idleMsMin: options.idleMsMin,
      serverInfoColumns: layoutColumn(options.headraceSchema),
      killQuery: (busy: Connection) => this.#killQuery(busy),
      needsCheck,
      check: (used: Connection) => variablesOf(used).check(used, { timeoutMs: options.statementTimeoutMs, interruptible: false }),
    }
    this.#branches = new MysqlSessions({ ...options.branches, ...common, closeSpare: () => this.#evictOldestAttached() })
    this.#auxiliary = new MysqlSessions({ ...options.auxiliary, ...common, closeSpare: () => {} })
    this.#kills = new MysqlSessions({ pool: options.auxiliary.pool, max: 1, ...common, closeSpare: () => {} })
  }

  get server(): ServerInfo {
    return this.#branches.server ?? this.#auxiliary.server ?? unknownServer
  }

  /** The first connection detects the layout. */
  get layout(): Layout {
    return this.#verifiedLayout ?? layoutOf(this.server.row, this.#layouts)
  }

  acquireForBranch(use: AcquireOptions): Promise<Connection> {
    const acquiring = this.#variables.acquire(() => this.#branches.acquire(use), { timeoutMs: use.timeoutMs, signal: use.signal })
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

  withConnection<T>(run: (connection: Connection) => Promise<T>): Promise<T> {
    return this.withUnverifiedConnection(
      this.#unverifiedDatabase === null ? run : (connection) => this.#verifyLocation(connection).then(() => run(connection)),
    )
  }

  /** Like `withConnection`, for work that does not need Headrace's tables. Their location is not verified. */
  async withUnverifiedConnection<T>(run: (connection: Connection) => Promise<T>, isRead = false): Promise<T> {
    const connection = await (isRead ? this.acquireForRead() : this.#acquireAuxiliary(false))
    try {
      return await run(connection)
    } finally {
      connection.release()
    }
  }

  /** Returns a read-only connection for the app's reads. */
  acquireForRead(): Promise<Connection> {
    return this.#variables.acquire(() => this.#acquireAuxiliary(true), { timeoutMs: this.#acquireTimeoutMs })
  }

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

  get #acquireTimeoutMs(): number {
    return Math.max(this.#options.statementTimeoutMs, this.#options.connectTimeoutMs)
  }

  #acquireAuxiliary(readOnly: boolean): Promise<Connection> {
    return this.#auxiliary.acquire({ timeoutMs: this.#acquireTimeoutMs, lockWaitS: auxiliaryLockWaitS, readOnly, needsLatestWrites: true })
  }

  async #verifyLocation(connection: Connection, signal?: AbortSignal): Promise<void> {
    const systemDatabase = this.#unverifiedDatabase
    if (systemDatabase === null) return
    const options = { timeoutMs: this.#options.statementTimeoutMs, signal, shape: 'the place of the tables of Headrace' }
    const query: QueryFunction = async (text) => rowsOf((await connection.run(text, options))[0])
    await assertTablesIn(query, this.context.name, systemDatabase)
    // Detect the layout again, because the tables may have been created or moved here since the first connection.
    this.#verifiedLayout = layoutOf((await query(`select ${layoutColumn(systemDatabase)}`))[0], this.#layouts)
    this.#unverifiedDatabase = null
  }

  /** The kill has a separate timeout, because the cancelled call waits for it. */
  async #killQuery({ id, state: { sessionLockName } }: Connection): Promise<void> {
    const options = { timeoutMs: this.#options.connectTimeoutMs, interruptible: false }
    const connection = await this.#kills.acquire({ timeoutMs: options.timeoutMs, lockWaitS: auxiliaryLockWaitS })
    try {
      // After a failover or a restart, the connection id may belong to an unrelated session. The named lock proves that the
      // original session still exists.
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

  /** The branch stays prepared, and any session can then commit it or roll it back. */
  #evictOldestAttached(): void {
    const [oldest] = this.#attached.keys()
    if (oldest !== undefined) this.detach(oldest)?.destroy()
  }
}
