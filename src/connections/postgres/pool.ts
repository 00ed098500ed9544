/**
 * A pool of connections to PostgreSQL: one of our own, or the user's. Each connection
 * is asked about its server when it is new, and known while somebody has it.
 *
 * What must hold: nobody waits for a connection without a bound; a connection to a
 * read-only server is soon replaced; after `close()` no socket of a pool of our own is
 * left, also when the server is silent. A pool of the user is never ended.
 *
 * Behind a pooler in transaction mode (PgBouncer) a connection gets any session
 * of the server for each transaction. What is left in a session is then found by
 * others: a setting, or a prepared statement under a name that they use for
 * another one. So nothing is left there when a pooler is found.
 */
import { EventEmitter } from 'node:events'
import { Client, type ClientConfig, Pool, type PoolClient, type PoolConfig } from 'pg'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { poolTimeoutMessage, postgresError } from './errors.ts'
import { PlanGeneration, PreparedStatements } from './prepared-statements.ts'
import { bytesReadBy, type ConnectionOptions, destroySocket, type ClientState, PostgresConnection, serverIsReadOnly } from './connection.ts'
import { readOnlyCheckIntervalMs } from '../read-only-server.ts'

export interface PoolOptions extends ConnectionOptions {
  /** How long a connection may take to open, or to become free, in milliseconds. */
  readonly connectTimeoutMs: number
  /** Settings of each session, sent once when it is new; not behind a pooler. */
  readonly sessionSettings?: string
}

/** How long a connection of our own may idle, in milliseconds. */
const idleMsMax = 60_000
/** A pool of the user that is bounded alike says so first, by this many milliseconds. */
const poolGraceMs = 50

const clientStates = new WeakMap<object, ClientState>()
/** A pool of the user may wrap its client anew each time. */
function wireOf(client: EventEmitter & { readonly connection?: object }): object {
  if (client.connection !== undefined) return client.connection
  // A wrapper that only passes `on` along returns the client behind it.
  const wrapped: typeof client = client.on('end', ignored)
  return wrapped instanceof EventEmitter ? (wrapped.off('end', ignored).connection ?? wrapped) : client
}

const serverInfoQuery = {
  text: `select current_setting('server_version_num')::int as version,
  current_setting('max_prepared_transactions')::int as prepared_max, pg_is_in_recovery() as standby,
  ${serverIsReadOnly} as read_only, pg_backend_pid() as process, current_setting('timezone') as zone,
  current_setting('server_encoding') as encoding`,
  // As text, whatever the app has set for its own queries.
  types: { getTypeParser: () => String },
}

export class ConnectionPool {
  /** Over when it is closed. */
  readonly lifetime: Lifetime
  readonly options: PoolOptions
  /** Connections at most; infinite when a pool of the user does not tell. */
  readonly max: number
  readonly #pool: Pool
  readonly #plans = new PlanGeneration()
  readonly #acquired = new Set<PostgresConnection>()
  readonly #released = new Wakeup()
  #suspectSince = Number.NEGATIVE_INFINITY
  /** Every client of a pool of our own, from before it connects until its socket is closed. Null: the pool is the user's. */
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

  /** A pool of our own. It connects when it is asked to. */
  static open(config: PoolConfig, options: PoolOptions): ConnectionPool {
    const clients = new Set<Client>()
    class TrackedClient extends Client {
      constructor(settings?: ClientConfig) {
        super(settings)
        clients.add(this)
        this.once('end', () => clients.delete(this))
      }
    }
    const pool = new Pool({
      ...config,
      Client: TrackedClient,
      connectionTimeoutMillis: options.connectTimeoutMs,
      keepAlive: true,
      // A process that has nothing else to do may end.
      allowExitOnIdle: true,
      idleTimeoutMillis: idleMsMax,
    })
    // A connection that breaks while it idles is gone from the pool; the next call opens another.
    pool.on('error', () => {})
    return new ConnectionPool(pool, options, clients)
  }

  /** Takes its connections from a pool of the user. */
  static wrap(pool: Pool, options: PoolOptions): ConnectionPool {
    return new ConnectionPool(pool, options, null)
  }

  /** Whether the pool was made here, so that its sessions are nobody else's. */
  get isOwn(): boolean {
    return this.#clients !== null
  }

  /** The caller releases or destroys it. */
  async acquire(): Promise<PostgresConnection> {
    for (;;) {
      this.lifetime.throwIfClosed()
      let client: PoolClient
      try {
        client = await this.#checkOut()
      } catch (error) {
        throw postgresError(this.options.name, error, 'connect')
      }
      const known = clientStates.get(wireOf(client))
      const state = known ?? (await this.#initializeClient(client))
      if (this.lifetime.isClosed) client.release()
      this.lifetime.throwIfClosed()
      const connection = new PostgresConnection(this.options, client, state, this.#onFinished)
      this.#acquired.add(connection)
      if (known === undefined) return connection
      if (known.connectedAt > this.#suspectSince && (!known.serverInfo.readOnly || performance.now() < known.trustedUntil))
        return connection
      // Its address may lead to a new primary by now.
      connection.destroy()
    }
  }

  /**
   * For when the server has fallen silent: its address may lead to another one by now, and each connection would
   * wait for its own deadline. None that there is now is handed out again. Returns what closes those that are
   * taken now, and then wait for a server that has sent them nothing since.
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

  /** Refuses who waits for a connection, and waits until those that are taken have come back. */
  close(): Promise<void> {
    return this.lifetime.close(async () => {
      const ended = this.isOwn ? this.#end() : undefined
      while (this.#acquired.size > 0) await this.#released.wait()
      // The pool has only said goodbye. It would wait for those that connect, and a silent server closes none.
      for (const client of this.#clients ?? []) destroySocket(client)
      if (ended !== undefined) await withTimeout(ended, this.options.connectTimeoutMs)
    })
  }

  /** As `close`, but destroys the connections that are taken. */
  destroy(): Promise<void> {
    for (const connection of this.#acquired) connection.destroy()
    return this.close()
  }

  readonly #onFinished = (connection: PostgresConnection): void => {
    this.#acquired.delete(connection)
    this.#released.wake()
  }

  #end(): Promise<void> {
    // A pool that ends forgets who waits for it, and leaves their timers running.
    const { _pendingQueue: waiting = [] } = this.#pool as { _pendingQueue?: { callback(error: unknown): void }[] }
    for (const waiter of waiting.splice(0)) waiter.callback(this.lifetime.signal.reason)
    return this.#pool.end().catch(() => {})
  }

  /** A pool of our own bounds the wait itself; one of the user may wait for ever. */
  #checkOut(): Promise<PoolClient> {
    const client = this.lifetime.untilClosed(this.#pool.connect(), releaseClient)
    return this.isOwn ? client : withTimeout(client, this.options.connectTimeoutMs + poolGraceMs, throwPoolTimeout, releaseClient)
  }

  async #initializeClient(client: PoolClient): Promise<ClientState> {
    const { name, connectTimeoutMs, sessionSettings } = this.options
    const readState = async (): Promise<ClientState> => {
      const { rows } = await client.query(serverInfoQuery)
      const { version, prepared_max, standby, read_only, process, zone = 'UTC', encoding = 'UTF8' } = rows[0] as Record<string, unknown>
      // A pooler answers the start of a connection itself, with a number of its own.
      const { processID = Number(process) } = client as { readonly processID?: number }
      const pooled = processID !== Number(process)
      if (sessionSettings !== undefined && !pooled) await client.query(sessionSettings)
      return {
        serverInfo: {
          version: Number(version),
          preparedMax: Number(prepared_max),
          pooled,
          standby: isTrue(standby),
          readOnly: isTrue(read_only),
          zone: String(zone),
          encoding: String(encoding),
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
      clientStates.set(wireOf(client), state)
      return state
    } catch (error) {
      client.release(true)
      destroySocket(client)
      throw postgresError(name, error, 'connect')
    }
  }
}

/** Some kinds of client read values by their own rules, whatever a query says. */
const isTrue = (value: unknown): boolean => value === 't' || value === true

const releaseClient = (unwanted: PoolClient): void => unwanted.release()

function throwPoolTimeout(): never {
  throw new Error(poolTimeoutMessage)
}

const guardedClients = new WeakSet<object>()
const ignored = (): void => {}

/**
 * Listens for errors of every client that a pool hands out. The pool stops
 * listening then, and the server may have ended the session in the same turn: an
 * error that nobody hears ends the process.
 */
export function guardPoolErrors(pool: object): void {
  if (pool instanceof EventEmitter && !pool.listeners('acquire').includes(guardClientErrors)) pool.on('acquire', guardClientErrors)
}

/** For a client of what only looks like a pool: as soon as it is there. */
export function guardClientErrors(client: EventEmitter): void {
  if (guardedClients.has(client)) return
  guardedClients.add(client)
  client.on('error', ignored)
}
