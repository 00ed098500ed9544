/**
 * A pool of PostgreSQL connections. The underlying `pg` pool is either created by Headrace or supplied by the user.
 * Each new connection is queried for information about its server, and each connection is tracked while it is acquired.
 *
 * Invariants:
 * - Every wait for a connection has a timeout.
 * - A connection to a read-only server is soon replaced.
 * - After `close()`, a pool that Headrace created has no open sockets, even if the server is unresponsive.
 * - A user-supplied pool is never closed.
 * - No state is left in a session that a pooler may share (`pooler.ts`).
 */
import { EventEmitter } from 'node:events'
import { Client, type ClientConfig, Pool, type PoolClient, type PoolConfig } from 'pg'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { ConnectionBudget } from '../connection-budget.ts'
import { poolTimeoutMessage, postgresError } from './errors.ts'
import { lookalikeOf, throwSetupError } from './lookalikes.ts'
import { detectPooler, type PoolerOptions, timeHandshake } from './pooler.ts'
import { PlanGeneration, PreparedStatements } from './prepared-statements.ts'
import { bytesReadBy, type ConnectionOptions, destroySocket, type ClientState, PostgresConnection, serverIsReadOnly } from './connection.ts'
import { guardResultSize } from './size-limits.ts'
import { readOnlyCheckIntervalMs } from '../read-only-server.ts'

export interface PoolOptions extends ConnectionOptions, PoolerOptions {
  /** The longest wait for a connection to open or to become free. */
  readonly connectTimeoutMs: number
  /** SQL that configures the session. It runs once on each new connection, except behind a connection pooler. */
  readonly sessionSettings?: string
  /** The limit that a pool of Headrace shares with other pools. */
  readonly budget?: ConnectionBudget | undefined
}

const idleMsMax = 60_000
/** Added to the connect timeout, so that a user-supplied pool with the same timeout reports its own error first. */
const poolGraceMs = 50

const clientStates = new WeakMap<object, ClientState>()
/** Identifies the physical connection. A user-supplied pool may return a new wrapper around the same client each time. */
function connectionIdentityOf(client: EventEmitter & { readonly connection?: object }): object {
  if (client.connection !== undefined) return client.connection
  // If `client` is a wrapper that forwards `on` to the real `pg` client, the call returns that real client.
  const wrapped: typeof client = client.on('end', ignored)
  return wrapped instanceof EventEmitter ? (wrapped.off('end', ignored).connection ?? wrapped) : client
}

const serverInfoQuery = {
  text: `select current_setting('server_version_num')::int as version,
  current_setting('max_prepared_transactions')::int as prepared_max, pg_is_in_recovery() as standby,
  ${serverIsReadOnly} as read_only, pg_backend_pid() as process, current_setting('timezone') as zone,
  current_setting('server_encoding') as encoding, version() as product`,
  // Read all values as text, regardless of the type parsers that the app has configured for its own queries.
  types: { getTypeParser: () => String },
}

export class ConnectionPool {
  readonly lifetime: Lifetime
  readonly options: PoolOptions
  /** Infinity if a user-supplied pool does not expose its limit. */
  readonly max: number
  readonly #pool: Pool
  readonly #plans = new PlanGeneration()
  readonly #acquired = new Set<PostgresConnection>()
  readonly #released = new Wakeup()
  #suspectSince = Number.NEGATIVE_INFINITY
  /** Each client is tracked from before it connects until its socket is closed. Null if the user supplied the pool. */
  readonly #clients: ReadonlySet<Client> | null

  private constructor(pool: Pool, options: PoolOptions, clients: ReadonlySet<Client> | null) {
    this.lifetime = new Lifetime(
      () => new HeadraceError('engine-unavailable', `PostgreSQL '${options.name}' is closed: do not use it after close().`),
    )
    this.options = options
    this.max = (pool as { readonly options?: PoolConfig }).options?.max ?? Number.POSITIVE_INFINITY
    this.#pool = pool
    this.#clients = clients
    guardPoolErrors(pool)
  }

  static open(config: PoolConfig, options: PoolOptions, Base = Client): ConnectionPool {
    const clients = new Set<Client>()
    class TrackedClient extends Base {
      constructor(settings?: ClientConfig) {
        super(settings)
        options.budget?.makeRoom()
        timeHandshake(this)
        clients.add(this)
        this.once('end', () => clients.delete(this))
      }
    }
    const pool = new Pool({
      ...config,
      Client: TrackedClient,
      connectionTimeoutMillis: options.connectTimeoutMs,
      keepAlive: true,
      // Idle connections must not prevent the process from exiting.
      allowExitOnIdle: true,
      idleTimeoutMillis: idleMsMax,
    })
    // Ignore errors on idle connections. The pool removes the broken connection, and the next call opens a new one.
    pool.on('error', () => {})
    const opened = new ConnectionPool(pool, options, clients)
    options.budget?.add({ size: () => pool.totalCount, closeIdle: () => closeIdle(pool) }, opened.lifetime)
    return opened
  }

  static wrap(pool: Pool, options: PoolOptions): ConnectionPool {
    return new ConnectionPool(pool, options, null)
  }

  /**
   * Creates a pool for one connection to the database of a user-supplied pool, for a caller that may already hold that
   * pool's last connection. An object that only imitates a pool reveals no settings, and is shared.
   */
  static beside(pool: Pool, options: PoolOptions): ConnectionPool {
    const { Client: Base } = pool as { readonly Client?: typeof Client }
    if (Base === undefined || pool.options === undefined) return ConnectionPool.wrap(pool, options)
    class CurrentClient extends Base {
      constructor(settings?: ClientConfig) {
        // The app may rotate its credentials. The password is not enumerable.
        super({ ...pool.options, password: pool.options.password, ...settings })
      }
    }
    return ConnectionPool.open({ max: 1 }, options, CurrentClient)
  }

  /** True if Headrace created the pool, so that no other code uses its sessions. */
  get isOwn(): boolean {
    return this.#clients !== null
  }

  /** The caller must release or destroy the connection. */
  async acquire(): Promise<PostgresConnection> {
    for (;;) {
      this.lifetime.throwIfClosed()
      const { client, known, state } = await this.#checkOutWithinBudget()
      const connection = new PostgresConnection(this.options, client, state, this.#onFinished)
      if (this.lifetime.isClosed) connection.release()
      this.lifetime.throwIfClosed()
      this.#acquired.add(connection)
      if (known === undefined) return connection
      if (known.connectedAt > this.#suspectSince && (!known.serverInfo.readOnly || performance.now() < known.trustedUntil))
        return connection
      // The server was unresponsive or read-only. Reconnect, because its address may point to a new primary after a failover.
      connection.destroy()
    }
  }

  /**
   * Ensures that no existing connection is handed out again. Call this when the server has stopped responding: its
   * address may point to another server after a failover, and each old connection would otherwise wait for its own
   * timeout.
   *
   * Returns a function that closes stalled connections. A connection is stalled if it was acquired at the time of this
   * call, is waiting for a response, and has received no data since this call.
   */
  markSuspect(): () => void {
    this.#suspectSince = performance.now()
    const before = new Map([...this.#acquired].map((connection) => [connection, bytesReadBy(connection.client)]))
    return () => {
      for (const [connection, bytes] of before)
        if (this.#acquired.has(connection) && connection.pending > 0 && bytes === bytesReadBy(connection.client))
          destroySocket(connection.client)
    }
  }

  /** Rejects the callers that wait for a connection, and waits until all acquired connections have been returned. */
  close(): Promise<void> {
    return this.lifetime.close(async () => {
      const ended = this.isOwn ? this.#end() : undefined
      while (this.#acquired.size > 0) await this.#released.wait()
      // Destroy the sockets, because `pool.end()` only requests a graceful close. It would wait for clients that are still
      // connecting, and an unresponsive server never closes a socket.
      for (const client of this.#clients ?? []) destroySocket(client)
      if (ended !== undefined) await withTimeout(ended, this.options.connectTimeoutMs)
    })
  }

  /** Like `close`, but destroys the acquired connections instead of waiting for them to be returned. */
  destroy(): Promise<void> {
    for (const connection of this.#acquired) connection.destroy()
    return this.close()
  }

  readonly #onFinished = (connection: PostgresConnection): void => {
    this.#acquired.delete(connection)
    this.options.budget?.release()
    this.#released.wake()
  }

  #end(): Promise<void> {
    // Reject the pending connection requests here. `pool.end()` would never settle them, and would leave their timers running.
    const { _pendingQueue: waiting = [] } = this.#pool as { _pendingQueue?: { callback(error: unknown): void }[] }
    for (const waiter of waiting.splice(0)) waiter.callback(this.lifetime.signal.reason)
    return this.#pool.end().catch(() => {})
  }

  /** `known` is undefined for a new connection. */
  async #checkOutWithinBudget(): Promise<{ client: PoolClient; known: ClientState | undefined; state: ClientState }> {
    const { name, budget, connectTimeoutMs } = this.options
    const throwMapped = (error: unknown): never => {
      throw postgresError(name, error, 'connect')
    }
    if (budget?.tryAcquire() === false) await budget.acquire(this.lifetime, connectTimeoutMs, throwPoolTimeout).catch(throwMapped)
    try {
      this.lifetime.throwIfClosed()
      const client = await this.#checkOut().catch(throwMapped)
      const known = clientStates.get(connectionIdentityOf(client))
      const state = known ?? (await this.#initializeClient(client))
      return { client, known, state }
    } catch (error) {
      budget?.release()
      throw error
    }
  }

  /** A pool that Headrace created enforces the connect timeout itself, but a user-supplied pool might wait forever. */
  #checkOut(): Promise<PoolClient> {
    const client = this.lifetime.untilClosed(this.#pool.connect(), releaseClient)
    return this.isOwn ? client : withTimeout(client, this.options.connectTimeoutMs + poolGraceMs, throwPoolTimeout, releaseClient)
  }

  async #initializeClient(client: PoolClient): Promise<ClientState> {
    const { name, connectTimeoutMs, sessionSettings, pooler } = this.options
    const readState = async (): Promise<ClientState> => {
      const onError = (error: unknown): Promise<never> => throwSetupError(name, client, error)
      const { rows } = await client.query(serverInfoQuery).catch(onError)
      const { version, prepared_max, standby, read_only, process, zone = 'UTC', encoding = 'UTF8' } = rows[0] as Record<string, unknown>
      const { proxied, pooled } = await detectPooler(client, Number(process), pooler)
      if (sessionSettings !== undefined && !pooled) await client.query(sessionSettings).catch(onError)
      return {
        serverInfo: {
          version: Number(version),
          preparedMax: Number(prepared_max),
          proxied,
          pooled,
          standby: isTrue(standby),
          readOnly: isTrue(read_only),
          zone: String(zone),
          encoding: String(encoding),
          lookalike: lookalikeOf(rows[0].product),
        },
        prepared: new PreparedStatements(this.#plans),
        settings: null,
        wasExposed: false,
        connectedAt: performance.now(),
        trustedUntil: performance.now() + readOnlyCheckIntervalMs,
        onBroken: null,
      }
    }
    try {
      guardClientErrors(client)
      const state = await withTimeout(this.lifetime.untilClosed(readState()), connectTimeoutMs, () => {
        throw new Error(`no answer within ${connectTimeoutMs} ms`)
      })
      const onBroken = (error?: Error): void => state.onBroken?.(error)
      client.on('error', onBroken)
      client.on('end', onBroken)
      guardResultSize(name, client)
      clientStates.set(connectionIdentityOf(client), state)
      return state
    } catch (error) {
      client.release(true)
      destroySocket(client)
      throw postgresError(name, error, 'connect')
    }
  }
}

/** Some clients ignore the type parsers of a query, and parse values by their own rules. */
const isTrue = (value: unknown): boolean => value === 't' || value === true

const releaseClient = (unwanted: PoolClient): void => unwanted.release()

/** Closes the connection that has been idle longest. `pg` has no public method for this. */
function closeIdle(pool: Pool): boolean {
  const internals = pool as unknown as { _idle: { client: PoolClient }[]; _remove(client: PoolClient): void }
  const [oldest] = internals._idle
  if (oldest === undefined) return false
  internals._remove(oldest.client)
  destroySocket(oldest.client)
  return true
}

function throwPoolTimeout(): never {
  throw new Error(poolTimeoutMessage)
}

const guardedClients = new WeakSet<object>()
const ignored = (): void => {}

/**
 * Adds an error listener to every client that the pool hands out. The pool removes its own listener at that moment, and
 * the server may have terminated the session in the same turn of the event loop. An error event without a listener
 * would crash the process.
 */
export function guardPoolErrors(pool: object): void {
  if (pool instanceof EventEmitter && !pool.listeners('acquire').includes(guardClientErrors)) pool.on('acquire', guardClientErrors)
}

/** Call this as soon as a client is received from a pool-like object that emits no 'acquire' events. */
export function guardClientErrors(client: EventEmitter): void {
  if (guardedClients.has(client)) return
  guardedClients.add(client)
  client.on('error', ignored)
}
