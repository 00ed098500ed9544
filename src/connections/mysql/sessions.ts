/**
 * Hands out the connections of a MySQL pool, and limits how many are in use at once. Before a connection is used, it
 * gets the settings that Headrace relies on.
 *
 * These are session settings: strict SQL mode, utf8mb4, UTC, READ COMMITTED and lock timeouts. A pool that the user
 * passes in should therefore be used only by Headrace. Sessions are not reset on release, because a reset after XA
 * PREPARE permanently breaks a MariaDB connection.
 */
import { randomUUID } from 'node:crypto'
import type { Pool, PoolConnection } from 'mysql2/promise'
import type { Row } from '../../std/sql-values.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import type { ConnectionBudget } from '../connection-budget.ts'
import { readOnlyCheckIntervalMs } from '../read-only-server.ts'
import { coreOf, destroyConnection } from './driver.ts'
import { errno, errnoOf, type ErrorContext, mysqlError } from './errors.ts'
import { refuseLookalike } from './lookalikes.ts'
import { hasIdleConnection } from './pool.ts'
import { rowsOf } from './results.ts'
import { recordTriggerGrants, reloadPrivileges, roleColumn } from './trigger-privilege.ts'
import { type ConnectionState, Connection, type ConnectionHost, utcZone } from './connection.ts'

/** A session's idle timeout limits how long a connection that was lost in the network keeps its locks. */
const idleSMin = 300
/** The first waiting caller checks at this interval whether a non-essential connection can be closed to make room. */
const spareEveryMs = 250
/** How long a statement waits for a metadata lock during a schema change. */
const schemaWaitS = 10

/** The id of the collation utf8mb4_unicode_ci, which is the default of `mysql2`. */
const utf8mb4 = 224

/**
 * The SQL modes that change the meaning of a statement's text. A session keeps these modes if the server has them
 * enabled. NO_BACKSLASH_ESCAPES is not kept, because `mysql2` escapes values with backslashes.
 */
const syntaxModes = [
  'ANSI_QUOTES',
  'PIPES_AS_CONCAT',
  'HIGH_NOT_PRECEDENCE',
  'NO_AUTO_VALUE_ON_ZERO',
  'NO_UNSIGNED_SUBTRACTION',
  'REAL_AS_FLOAT',
  'SIMULTANEOUS_ASSIGNMENT',
]

/** The SQL modes that make the server refuse further values. A session keeps these modes too. */
const refusingModes = ['STRICT_ALL_TABLES', 'NO_ZERO_DATE', 'NO_ZERO_IN_DATE']

/** Assignments for SET. A server may ignore the character set that the client requested at login. */
export const inUtf8mb4 = `session character_set_client = utf8mb4, session character_set_results = utf8mb4,
  session collation_connection = if(@@character_set_connection = 'utf8mb4', @@collation_connection, 'utf8mb4_unicode_ci')`

const originalSettingsSql = `select @@sql_mode as modes, @@max_allowed_packet as packet, @@sql_safe_updates as safe,
  @@time_zone as zone, @@system_time_zone as systemZone ${roleColumn}`

/** MySQL 8 has only the first name, and MariaDB before 11.1 has only the second. */
const readOnlyVariableSql = "show session variables where variable_name in ('transaction_read_only', 'tx_read_only')"

function sessionSettingsSql(idleS: number, sqlMode: ReadonlySet<string>): string {
  const preservedModes = [...syntaxModes, ...refusingModes].filter((mode) => sqlMode.has(mode))
  // `mysql2` always enables IGNORE_SPACE, which turns function names into reserved words. Keep it only in ANSI mode.
  if (sqlMode.has('ANSI')) preservedModes.push('IGNORE_SPACE')
  const settings = {
    sql_mode: `'${['STRICT_TRANS_TABLES', 'ERROR_FOR_DIVISION_BY_ZERO', 'NO_ENGINE_SUBSTITUTION', ...preservedModes].join()}'`,
    time_zone: `'${utcZone}'`,
    wait_timeout: idleS,
    lock_wait_timeout: schemaWaitS,
    autocommit: 1,
    // Without the next three settings, COMMIT could start a new transaction, SELECT could omit rows, and IS NULL could match the
    // last inserted row.
    completion_type: 0,
    sql_select_limit: 2n ** 64n - 1n,
    sql_auto_is_null: 0,
    // The catalog finds the names in SHOW CREATE TABLE by their quotes.
    sql_quote_show_create: 1,
  }
  return `set ${[inUtf8mb4, ...Object.entries(settings).map(([name, value]) => `session ${name} = ${value}`)].join(', ')}`
}

export interface ServerInfo {
  readonly mariadb: boolean
  /** The result row of the SQL expressions in `serverInfoColumns`, which are queried together with the server's version. */
  readonly row: Row | undefined
}

export interface MysqlSessionsOptions {
  readonly pool: Pool
  readonly max: number
  readonly budget: ConnectionBudget | undefined
  readonly context: ErrorContext
  /** When this lifetime ends, the connections in use are closed, and callers that wait for a connection are rejected. */
  readonly lifetime: Lifetime
  /** The minimum time for which the server must let a connection stay idle. */
  readonly idleMsMin: number
  /** Additional select columns for the query that reads the server's properties on the first connection. */
  readonly serverInfoColumns: string
  killQuery(connection: Connection): Promise<void>
  /** Called when all connections are in use. Closes a connection that is not essential, if there is one. */
  closeSpare(): void
  /** If this returns true for a released connection, `check` decides in the background whether it may be used again. */
  needsCheck(connection: Connection): boolean
  check(connection: Connection): Promise<boolean>
}

export interface AcquireOptions {
  readonly timeoutMs: number
  /** How long the connection's statements wait for a row lock. */
  readonly lockWaitS: number
  /** The idle timeout inside a transaction, if the server has such a timeout. By default, the normal idle timeout applies. */
  readonly branchIdleS?: number | null
  readonly readOnly?: boolean
  /** True if the connection must see the latest writes. A server that has become read-only may lack those writes. */
  readonly needsLatestWrites?: boolean
  readonly signal?: AbortSignal | undefined
}

const states = new WeakMap<object, ConnectionState>()
const noListener = (): void => {}

export class MysqlSessions implements ConnectionHost {
  readonly context: ErrorContext
  readonly #options: MysqlSessionsOptions
  readonly #idleS: number
  /** The callers that wait for a slot, oldest first. Calling an entry passes a released slot to that caller. */
  readonly #waiting = new Set<() => void>()
  readonly #acquired = new Set<Connection>()
  #used = 0
  #server: ServerInfo | null = null

  constructor(options: MysqlSessionsOptions) {
    this.#options = options
    this.context = options.context
    this.#idleS = Math.max(idleSMin, Math.ceil(options.idleMsMin / 1_000))
    options.lifetime.onClose(() => {
      for (const connection of this.#acquired) connection.destroy()
    })
  }

  get server(): ServerInfo | null {
    return this.#server
  }

  killQuery(connection: Connection): Promise<void> {
    return this.#options.killQuery(connection)
  }

  acquire(options: AcquireOptions): Promise<Connection> {
    const refuse = (): never => {
      throw new HeadraceError('wait-aborted', `The caller aborted the wait for a connection to MySQL '${this.context.name}'.`)
    }
    return withAbort(this.#acquire(options), options.signal, refuse, (unwanted) => unwanted.release())
  }

  release(connection: Connection, isReusable: boolean): void {
    this.#acquired.delete(connection)
    if (isReusable && this.#options.needsCheck(connection)) return detach(this.#checkAndRelease(connection))
    if (isReusable) connection.client.release()
    else destroyConnection(coreOf(connection.client))
    this.#options.budget?.release()
    this.#releaseSlot()
  }

  async #checkAndRelease({ client, state }: Connection): Promise<void> {
    const connection = new Connection(client, state, this)
    this.#acquired.add(connection)
    if (!this.#options.lifetime.isClosed && (await this.#options.check(connection).catch(() => false))) connection.release()
    else connection.destroy()
  }

  async #acquire(options: AcquireOptions): Promise<Connection> {
    const { timeoutMs, needsLatestWrites = false, signal } = options
    const { lifetime, max, budget } = this.#options
    const deadline = performance.now() + timeoutMs
    lifetime.throwIfClosed()
    if (this.#used < max) this.#used += 1
    else await this.#waitForSlot(timeoutMs, signal)
    const leftMs = (): number => Math.max(1, deadline - performance.now())
    let connection: Connection | null = null
    let hasPermit = false
    try {
      if (budget?.tryAcquire() === false) await budget.acquire(lifetime, leftMs(), () => this.#throwExhausted(budget.max, timeoutMs))
      hasPermit = true
      for (;;) {
        lifetime.throwIfClosed()
        const client = await this.#connect(leftMs())
        connection = new Connection(client, this.#stateOf(client), this)
        lifetime.throwIfClosed()
        this.#acquired.add(connection)
        if (!needsLatestWrites || (await isTrusted(connection, leftMs()))) break
        // Discard this connection, but keep its slot in the pool for the replacement connection.
        this.#acquired.delete(connection)
        destroyConnection(coreOf(client))
        connection = null
      }
      await this.#prepareSession(connection, leftMs(), options)
      return connection
    } catch (error) {
      if (connection === null && hasPermit) budget?.release()
      if (connection === null) this.#releaseSlot()
      else connection.destroy()
      throw mysqlError(error, { ...this.context, connecting: true })
    }
  }

  async #waitForSlot(timeoutMs: number, signal: AbortSignal | undefined): Promise<void> {
    const { lifetime, max, closeSpare } = this.#options
    const slot = Promise.withResolvers<void>()
    this.#waiting.add(slot.resolve)
    // While waiting for a free connection, keep trying to close a connection that is not essential. A prepared branch may hold
    // such a connection for a long time, and more branches may be prepared during the wait.
    const stopPolling = lifetime.every(spareEveryMs, 'busy', () => {
      const [first] = this.#waiting
      if (first === slot.resolve) closeSpare()
    })
    const refuse = (): never => this.#throwExhausted(max, timeoutMs)
    try {
      closeSpare()
      await withTimeout(withAbort(lifetime.untilClosed(slot.promise), signal, refuse), timeoutMs, refuse)
    } catch (error) {
      // This caller may have been granted a slot in the same turn of the event loop in which its wait failed.
      if (!this.#waiting.delete(slot.resolve)) this.#releaseSlot()
      // Settle the promise, so that the listeners that were registered for this wait are removed.
      slot.resolve()
      throw error
    } finally {
      stopPolling()
    }
  }

  #throwExhausted(max: number, timeoutMs: number): never {
    throw new HeadraceError(
      'engine-timeout',
      `None of the ${max} connections to MySQL '${this.context.name}' was free within ${timeoutMs} ms: raise poolMax, or run fewer branches at once.`,
    )
  }

  #releaseSlot(): void {
    const [next] = this.#waiting
    if (next === undefined) this.#used -= 1
    else {
      this.#waiting.delete(next)
      next()
    }
  }

  #connect(timeoutMs: number): Promise<PoolConnection> {
    const { pool, lifetime, budget } = this.#options
    const release = (unwanted: PoolConnection): void => unwanted.release()
    const refuse = (): never => {
      const { name, address } = this.context
      throw new HeadraceError(
        'engine-timeout',
        `MySQL '${name}' at ${address} did not provide a connection within ${Math.round(timeoutMs)} ms.`,
      )
    }
    if (budget !== undefined && !hasIdleConnection(pool) && !budget.makeRoom()) refuse()
    return withTimeout(lifetime.untilClosed(pool.getConnection(), release), timeoutMs, refuse, release)
  }

  #stateOf(client: PoolConnection): ConnectionState {
    const connection = coreOf(client)
    const known = states.get(connection)
    if (known !== undefined) return known
    // Without an error listener, a connection that fails while it is idle would crash the process.
    connection.on('error', noListener)
    // Override these settings, so that values are encoded and decoded in the same way regardless of the pool's options.
    connection.config.jsonStrings = true
    connection.config.decimalNumbers = false
    connection.config.charsetNumber = utf8mb4
    connection.clientEncoding = 'utf8'
    const state: ConnectionState = {
      idleS: null,
      branchIdleS: null,
      sqlMode: new Set(),
      originalZone: utcZone,
      zone: utcZone,
      packetBytesMax: Number.POSITIVE_INFINITY,
      safeUpdates: false,
      readOnly: false,
      originalAccessMode: null,
      lockWaitS: null,
      owner: null,
      sessionLockName: null,
      trustedUntil: 0,
      isTraced: false,
      expectedSettings: new Map(),
      changedSettings: new Set(),
    }
    states.set(connection, state)
    return state
  }

  async #prepareSession(
    connection: Connection,
    timeoutMs: number,
    { lockWaitS, branchIdleS = null, readOnly = false }: AcquireOptions,
  ): Promise<void> {
    const { state } = connection
    const run = (text: string) => connection.run(text, { timeoutMs, shape: text, interruptible: false })
    const isNew = state.idleS === null
    let role: unknown
    if (isNew) {
      refuseLookalike(coreOf(connection.client), this.context)
      state.trustedUntil = performance.now() + readOnlyCheckIntervalMs
      const mark = `headrace ${randomUUID()}`
      // Some MySQL clusters refuse named locks. In that case, continue without the lock.
      state.sessionLockName = await run(`do get_lock('${mark}', 0)`).then(
        () => mark,
        (error: unknown) => {
          if (connection.lost) throw error
          // The password has expired. The server accepted the login only so that the password can be changed, and will refuse all
          // other statements in this session.
          if (HeadraceError.is(error) && errnoOf(error) === errno.passwordExpired)
            throw new HeadraceError(error.code, error.message, { details: { ...error.details, connecting: true } })
          return null
        },
      )
      const [settings] = rowsOf((await run(originalSettingsSql))[0])
      state.sqlMode = new Set(String(settings?.['modes']).split(','))
      const zone = String(settings?.['zone'] ?? 'UTC')
      state.originalZone = (zone === 'SYSTEM' ? settings?.['systemZone'] : zone) === 'UTC' ? utcZone : zone
      state.packetBytesMax = Number(settings?.['packet'] ?? 1024 ** 2)
      state.safeUpdates = Number(settings?.['safe']) === 1
      role = settings?.['role']
    }
    if (state.idleS === null || state.idleS < this.#idleS) {
      await run(sessionSettingsSql(this.#idleS, state.sqlMode) + (isNew ? `, ${recordTriggerGrants}` : ''))
      if (!state.readOnly) await run('set session transaction isolation level read committed')
      state.idleS = this.#idleS
    }
    // The session may be configured already, by an earlier participant that used the same pool of the user.
    this.#server ??= await readServerInfo(connection, this.#options.serverInfoColumns, timeoutMs)
    if (isNew) await reloadPrivileges(connection, role, this.#server.mariadb, run)
    if (state.lockWaitS !== lockWaitS) {
      // MySQL's minimum lock wait is one second. MariaDB accepts 0, which means no waiting.
      await run(`set session innodb_lock_wait_timeout = ${Math.max(lockWaitS, this.#server?.mariadb === true ? 0 : 1)}`)
      state.lockWaitS = lockWaitS
    }
    if (state.branchIdleS !== branchIdleS && this.#server.mariadb) {
      await run(`set session idle_transaction_timeout = ${branchIdleS ?? 'default'}`)
      state.branchIdleS = branchIdleS
    }
    if (state.readOnly !== readOnly) {
      state.originalAccessMode ??= rowsOf((await run(readOnlyVariableSql))[0])[0]?.['Value'] === 'ON' ? 'read only' : 'read write'
      // A read-only session serves queries, and the reads of a query's transaction must see one snapshot.
      const mode = readOnly ? 'repeatable read, read only' : `read committed, ${state.originalAccessMode}`
      await run(`set session transaction isolation level ${mode}`)
      state.readOnly = readOnly
    }
  }
}

/** A connection sees the latest writes if it is new, or if its server accepts writes. */
async function isTrusted(connection: Connection, timeoutMs: number): Promise<boolean> {
  const { state } = connection
  const checkedAt = performance.now()
  if (state.idleS === null || checkedAt < state.trustedUntil) return true
  const acceptsWrites = await connection.acceptsWrites(timeoutMs)
  state.trustedUntil = checkedAt + readOnlyCheckIntervalMs
  return acceptsWrites
}

async function readServerInfo(connection: Connection, serverInfoColumns: string, timeoutMs: number): Promise<ServerInfo> {
  const [result] = await connection.run(`select version() as version, ${serverInfoColumns}`, {
    timeoutMs,
    interruptible: false,
  })
  const [row] = rowsOf(result)
  return { mariadb: /mariadb/i.test(String(row?.['version'])), row }
}
