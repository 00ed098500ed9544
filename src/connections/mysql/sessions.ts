/**
 * Connections of a pool, by number: at most so many at once, each pinned to the
 * settings that Headrace relies on before it is used.
 *
 * The settings are those of the session (strict SQL mode, utf8mb4, UTC, READ
 * COMMITTED, bounded waits for locks), so a pool that is handed over should serve Headrace
 * alone. Nothing is reset on release: a reset after XA PREPARE breaks a
 * connection of MariaDB for good.
 */
import { randomUUID } from 'node:crypto'
import type { Pool, PoolConnection } from 'mysql2/promise'
import type { Row } from '../../databases/contract.ts'
import { deferred } from '../../std/async/deferred.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import { readOnlyCheckIntervalMs } from '../read-only-server.ts'
import { coreOf, destroyConnection } from './driver.ts'
import { errno, errnoOf, type ErrorContext, mysqlError } from './errors.ts'
import { rowsOf } from './results.ts'
import { type ConnectionState, Connection, type ConnectionHost } from './connection.ts'

/** How long the server keeps a connection that says nothing, at least, in seconds: one that is lost to the network holds its locks no longer. */
const idleSMin = 300
/** How often the first waiter looks for a connection that can be spared, in milliseconds. */
const spareEveryMs = 250
/** How long a statement waits for a change of the schema, in seconds. */
const schemaWaitS = 10

/** utf8mb4_unicode_ci, the default of the client. */
const utf8mb4 = 224

/**
 * The SQL modes that change what the text of a statement means: those of the server are kept.
 * Not NO_BACKSLASH_ESCAPES, since the client escapes values with backslashes.
 */
const syntaxModes = [
  'ANSI_QUOTES',
  'PIPES_AS_CONCAT',
  'HIGH_NOT_PRECEDENCE',
  'NO_UNSIGNED_SUBTRACTION',
  'REAL_AS_FLOAT',
  'SIMULTANEOUS_ASSIGNMENT',
]

/** For SET. A server may pass over the character set that the client has asked for. */
export const inUtf8mb4 = `session character_set_client = utf8mb4, session character_set_results = utf8mb4,
  session collation_connection = if(@@character_set_connection = 'utf8mb4', @@collation_connection, 'utf8mb4_unicode_ci')`

function sessionSettingsSql(idleS: number, sqlMode: ReadonlySet<string>): string {
  // The client turns IGNORE_SPACE on by itself, which makes names of functions reserved words.
  const preservedModes = [...syntaxModes.filter((mode) => sqlMode.has(mode)), ...(sqlMode.has('ANSI') ? ['IGNORE_SPACE'] : [])]
  const settings = {
    sql_mode: `'${['STRICT_TRANS_TABLES', 'ERROR_FOR_DIVISION_BY_ZERO', 'NO_ENGINE_SUBSTITUTION', ...preservedModes].join()}'`,
    time_zone: "'+00:00'",
    wait_timeout: idleS,
    lock_wait_timeout: schemaWaitS,
    autocommit: 1,
    // Else COMMIT may begin the next transaction, a select may leave rows out, and IS NULL may find the last new row.
    completion_type: 0,
    sql_select_limit: 2n ** 64n - 1n,
    sql_auto_is_null: 0,
  }
  return `set ${[inUtf8mb4, ...Object.entries(settings).map(([name, value]) => `session ${name} = ${value}`)].join(', ')}`
}

export interface ServerInfo {
  readonly mariadb: boolean
  /** The answers to `serverInfoColumns`. */
  readonly row: Row | undefined
}

export interface MysqlSessionsOptions {
  readonly pool: Pool
  /** Connections in use at the same time, at most. */
  readonly max: number
  readonly context: ErrorContext
  /** Its end closes the connections in use, and refuses whoever waits for one. */
  readonly lifetime: Lifetime
  /** How long a connection may be left without a statement, in milliseconds. */
  readonly idleMsMin: number
  /** Further columns for the select that asks the first connection about its server. */
  readonly serverInfoColumns: string
  killQuery(connection: Connection): Promise<void>
  /** Called when all are in use: closes one that can be spared, if there is one. */
  closeSpare(): void
}

/** What a connection is taken for. */
export interface AcquireOptions {
  /** The longest wait for it. */
  readonly timeoutMs: number
  /** How long its statements wait for a row lock. */
  readonly lockWaitS: number
  /** How long it may be left without a statement inside a transaction, where the server has such a limit. Default: as long as outside. */
  readonly branchIdleS?: number | null
  readonly readOnly?: boolean
  /** It must read the last writes, which a server that has turned read-only may lack. */
  readonly needsLatestWrites?: boolean
  /** Ends the wait. */
  readonly signal?: AbortSignal | undefined
}

const states = new WeakMap<object, ConnectionState>()
const noListener = (): void => {}

export class MysqlSessions implements ConnectionHost {
  readonly context: ErrorContext
  readonly #options: MysqlSessionsOptions
  readonly #idleS: number
  /** Each takes the place of a connection that is given back; the oldest first. */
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
    if (isReusable) connection.client.release()
    else destroyConnection(coreOf(connection.client))
    this.#releaseSlot()
  }

  async #acquire(options: AcquireOptions): Promise<Connection> {
    const { timeoutMs, needsLatestWrites = false, signal } = options
    const { lifetime, max } = this.#options
    const deadline = performance.now() + timeoutMs
    lifetime.throwIfClosed()
    if (this.#used < max) this.#used += 1
    else await this.#waitForSlot(timeoutMs, signal)
    const leftMs = (): number => Math.max(1, deadline - performance.now())
    let connection: Connection | null = null
    try {
      for (;;) {
        lifetime.throwIfClosed()
        const client = await this.#connect(leftMs())
        connection = new Connection(client, this.#stateOf(client), this)
        lifetime.throwIfClosed()
        this.#acquired.add(connection)
        if (!needsLatestWrites || (await isTrusted(connection, leftMs()))) break
        // Its place is kept for the next one.
        this.#acquired.delete(connection)
        destroyConnection(coreOf(client))
        connection = null
      }
      await this.#prepareSession(connection, leftMs(), options)
      return connection
    } catch (error) {
      if (connection === null) this.#releaseSlot()
      else connection.destroy()
      throw mysqlError(error, { ...this.context, connecting: true })
    }
  }

  async #waitForSlot(timeoutMs: number, signal: AbortSignal | undefined): Promise<void> {
    const { lifetime, max, closeSpare } = this.#options
    const slot = deferred<void>()
    this.#waiting.add(slot.resolve)
    // A branch may be prepared later, and keep its connection for long.
    const stopPolling = lifetime.every(spareEveryMs, 'busy', () => {
      const [first] = this.#waiting
      if (first === slot.resolve) closeSpare()
    })
    const refuse = (): never => {
      throw new HeadraceError(
        'engine-timeout',
        `None of the ${max} connections to MySQL '${this.context.name}' was free within ${timeoutMs} ms: raise poolMax, or run fewer branches at once.`,
      )
    }
    try {
      closeSpare()
      await withTimeout(withAbort(lifetime.untilClosed(slot.promise), signal, refuse), timeoutMs, refuse)
    } catch (error) {
      // It may have got the place in this very turn.
      if (!this.#waiting.delete(slot.resolve)) this.#releaseSlot()
      // Ends the watches of its wait.
      slot.resolve()
      throw error
    } finally {
      stopPolling()
    }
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
    const { pool, lifetime } = this.#options
    const release = (unwanted: PoolConnection): void => unwanted.release()
    const refuse = (): never => {
      const { name, address } = this.context
      throw new HeadraceError(
        'engine-timeout',
        `MySQL '${name}' at ${address} did not provide a connection within ${Math.round(timeoutMs)} ms.`,
      )
    }
    return withTimeout(lifetime.untilClosed(pool.getConnection(), release), timeoutMs, refuse, release)
  }

  #stateOf(client: PoolConnection): ConnectionState {
    const connection = coreOf(client)
    const known = states.get(connection)
    if (known !== undefined) return known
    // A connection that breaks while nobody waits for it must not end the process.
    connection.on('error', noListener)
    // The settings that the client takes per connection alone: values go and come the same whatever the pool says.
    connection.config.jsonStrings = true
    connection.config.decimalNumbers = false
    connection.config.charsetNumber = utf8mb4
    connection.clientEncoding = 'utf8'
    const state: ConnectionState = {
      idleS: null,
      branchIdleS: null,
      sqlMode: new Set(),
      packetBytesMax: Number.POSITIVE_INFINITY,
      readOnly: false,
      lockWaitS: null,
      owner: null,
      sessionLockName: null,
      trustedUntil: 0,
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
    if (state.idleS === null) {
      state.trustedUntil = performance.now() + readOnlyCheckIntervalMs
      const mark = `headrace ${randomUUID()}`
      // Clusters may refuse named locks.
      state.sessionLockName = await run(`do get_lock('${mark}', 0)`).then(
        () => mark,
        (error: unknown) => {
          if (connection.lost) throw error
          // The server has let the session in only to change the password, and refuses its statements for good.
          if (HeadraceError.is(error) && errnoOf(error) === errno.passwordExpired)
            throw new HeadraceError(error.code, error.message, { details: { ...error.details, connecting: true } })
          return null
        },
      )
      const [settings] = rowsOf((await run('select @@sql_mode as modes, @@max_allowed_packet as packet'))[0])
      state.sqlMode = new Set(String(settings?.['modes']).split(','))
      state.packetBytesMax = Number(settings?.['packet'] ?? 1024 ** 2)
    }
    if (state.idleS === null || state.idleS < this.#idleS) {
      await run(sessionSettingsSql(this.#idleS, state.sqlMode))
      await run('set session transaction isolation level read committed')
      state.idleS = this.#idleS
    }
    // The sessions of a pool that is handed over may have been pinned by an earlier participant.
    this.#server ??= await readServerInfo(connection, this.#options.serverInfoColumns, timeoutMs)
    if (state.lockWaitS !== lockWaitS) {
      // MySQL waits a second at least; MariaDB takes 0 as not at all.
      await run(`set session innodb_lock_wait_timeout = ${Math.max(lockWaitS, this.#server?.mariadb === true ? 0 : 1)}`)
      state.lockWaitS = lockWaitS
    }
    if (state.branchIdleS !== branchIdleS && this.#server.mariadb) {
      await run(`set session idle_transaction_timeout = ${branchIdleS ?? 'default'}`)
      state.branchIdleS = branchIdleS
    }
    if (state.readOnly !== readOnly) {
      await run(`set session transaction ${readOnly ? 'read only' : 'read write'}`)
      state.readOnly = readOnly
    }
  }
}

/** Whether it reads the last writes: it is new, or its server takes writes. */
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
