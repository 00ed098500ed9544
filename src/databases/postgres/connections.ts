/**
 * The connections of a pool: each is asked about its server when it is new, and
 * known while somebody has it.
 *
 * Behind a pooler in transaction mode (PgBouncer) a connection gets any session
 * of the server for each transaction. What is left in a session is then found by
 * others: a setting, or a prepared statement under a name that they use for
 * another one. So nothing is left there when a pooler is found.
 */
import type { Client, ClientConfig, Pool, PoolClient, PoolConfig } from 'pg'
import { HeadraceError } from '../../std/errors.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { Permits } from '../../std/permits.ts'
import { unless, within } from '../../std/within.ts'
import { givenUp } from '../sql/given-up.ts'
import { readOnlyNow, trustedMs } from '../../connections/read-only.ts'
import { Connection, cutOff, type Memory, serverIsReadOnly } from './connection.ts'
import { postgresError } from '../../connections/postgres-errors.ts'
import { hearClients } from '../../connections/postgres-pool.ts'
import { Plans, PreparedStatements } from './prepared-statements.ts'
import { columnTypes } from './values.ts'

const memories = new WeakMap<object, Memory>()
const unkept = new Plans(0)

const greetingQuery = `select current_setting('server_version_num')::int as version,
  current_setting('max_prepared_transactions')::int as prepared_max, pg_is_in_recovery() as standby,
  ${serverIsReadOnly} as read_only, pg_backend_pid() as process`

interface GreetingRow {
  readonly version: number
  readonly prepared_max: number
  readonly standby: boolean
  readonly read_only: boolean
  readonly process: number
}

export interface ConnectionsOptions {
  readonly connectTimeoutMs: number
  /** Settings of each session, sent once when it is new; not behind a pooler. */
  readonly sessionSettings?: string
  readonly plans: Plans
  /** Transactions at the same time, at most, where the caller bounds them. */
  readonly branchesMax?: number | undefined
}

/** A pool, and who has taken its connections. */
export class Connections {
  /** Whether the pool was made here, so that its sessions are nobody else's. */
  readonly own: boolean
  /** Over when they are closed. */
  readonly life: Lifetime
  readonly #name: string
  readonly #pool: Pool
  readonly #options: ConnectionsOptions
  readonly #taken = new Set<Connection>()
  /** Branches wait here and not in the pool, where calls about transactions would stand behind them. */
  readonly #places: Permits
  /** 'owed': the next place that is given back becomes the reserve. */
  #reserve: 'needless' | 'possible' | 'owed' | 'kept'
  /** Those of `#taken` that have one of the places. */
  readonly #ofBranches = new Set<Connection>()
  /** Every client of a pool of our own, from before it connects until its socket is closed. */
  readonly #clients: ReadonlySet<Client> | null

  /** Without `clients` the pool is the user's. */
  constructor(name: string, pool: Pool, options: ConnectionsOptions, clients: ReadonlySet<Client> | null = null) {
    this.#name = name
    this.#pool = pool
    this.own = clients !== null
    this.life = new Lifetime(() => new HeadraceError('engine-unavailable', `PostgreSQL '${name}' is closed: do not use it after close().`))
    this.#options = options
    this.#clients = clients
    const { options: { max = Number.POSITIVE_INFINITY } = {} } = pool as { readonly options?: PoolConfig }
    this.#places = new Permits(max)
    // With a connection for each transaction, the end of a prepared branch finds the one that the branch gave back.
    this.#reserve = max > 1 && max < (options.branchesMax ?? Number.POSITIVE_INFINITY) ? 'possible' : 'needless'
    // A connection that breaks while it idles is gone from the pool; the next call opens another.
    if (this.own) pool.on('error', () => {})
    hearClients(pool)
  }

  /** A pool of our own. */
  static open(
    name: string,
    driver: Pick<typeof import('pg'), 'Client' | 'Pool'>,
    config: PoolConfig,
    options: ConnectionsOptions,
  ): Connections {
    const clients = new Set<Client>()
    class KnownClient extends driver.Client {
      constructor(settings?: ClientConfig) {
        super(settings)
        clients.add(this)
        this.once('end', () => clients.delete(this))
      }
    }
    const pool = new driver.Pool({
      ...config,
      Client: KnownClient,
      connectionTimeoutMillis: options.connectTimeoutMs,
      keepAlive: true,
      // A process that has nothing else to do may end.
      allowExitOnIdle: true,
      idleTimeoutMillis: 60_000,
    })
    return new Connections(name, pool, options, clients)
  }

  /** `signal` ends the wait. A standby is refused: what it answers may be old. */
  take(signal?: AbortSignal): Promise<Connection> {
    const refuse = (): never => {
      throw givenUp(`PostgreSQL '${this.#name}'`, signal)
    }
    return unless(this.#take(), signal, refuse, (unwanted) => unwanted.release())
  }

  /** As `take`, but not the connection that `reserve` keeps free. */
  async takeForBranch(signal?: AbortSignal): Promise<Connection> {
    const leftMs = this.#places.takeNow() ? null : await this.#waitForPlace(signal)
    try {
      const connection = await (leftMs === null ? this.take(signal) : this.#takeWithin(leftMs, signal))
      this.#ofBranches.add(connection)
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

  /** Also to a standby, for whoever only wants to know what server it is. */
  async takeAny(): Promise<Connection> {
    for (;;) {
      this.life.check()
      const client = await this.#checkOut()
      const known = memories.get(client)
      const memory = known ?? (await this.#greet(client))
      if (this.life.isOver) client.release()
      this.life.check()
      const connection = new Connection(this.#name, client, memory, this.#over)
      this.#taken.add(connection)
      if (known?.greeting.readOnly !== true || performance.now() < known.trustedUntil) return connection
      // Its address may lead to a new primary by now.
      connection.destroy()
    }
  }

  close(): Promise<void> {
    return this.life.close(async () => {
      for (const connection of this.#taken) connection.destroy()
      if (this.#clients === null) return
      // A pool that ends forgets who waits for it, and leaves their timers running.
      const { _pendingQueue: waiting = [] } = this.#pool as { _pendingQueue?: { callback(error: unknown): void }[] }
      for (const waiter of waiting.splice(0)) waiter.callback(this.life.signal.reason)
      // It tells the server of those that idle. It would wait for those that connect, and a silent server closes none.
      const ended = this.#pool.end().catch(() => {})
      for (const client of this.#clients) cutOff(client)
      await within(ended, this.#options.connectTimeoutMs)
    })
  }

  readonly #over = (connection: Connection): void => {
    this.#taken.delete(connection)
    if (this.#ofBranches.delete(connection)) this.#givePlace()
  }

  #givePlace(): void {
    if (this.#reserve === 'owed') this.#reserve = 'kept'
    else this.#places.give()
  }

  /** Gives what is left of `connectTimeoutMs`. */
  async #waitForPlace(signal: AbortSignal | undefined): Promise<number> {
    const { connectTimeoutMs } = this.#options
    const until = performance.now() + connectTimeoutMs
    const left = new AbortController()
    const place = this.#places.take(left.signal)
    const refuse = (): never => {
      throw givenUp(`PostgreSQL '${this.#name}'`, signal)
    }
    try {
      await within(unless(this.life.during(place), signal, refuse), connectTimeoutMs, noneFree)
      return Math.max(0, Math.ceil(until - performance.now()))
    } catch (error) {
      left.abort(null)
      // It may have got the place in this very turn.
      if (await place) this.#givePlace()
      throw postgresError(this.#name, error, 'connect')
    }
  }

  #takeWithin(ms: number, signal: AbortSignal | undefined): Promise<Connection> {
    const refuse = (): never => {
      throw postgresError(this.#name, new Error(noneFreeText), 'connect')
    }
    return within(this.take(signal), ms, refuse, (unwanted) => unwanted.release())
  }

  async #take(): Promise<Connection> {
    const connection = await this.takeAny()
    if (!connection.greeting.standby) return connection
    connection.release()
    throw readOnlyNow({
      message: `PostgreSQL '${this.#name}' is a standby: it takes no writes, and may lack the last ones. Use the url of the primary.`,
      details: { database: this.#name },
    })
  }

  async #greet(client: PoolClient): Promise<Memory> {
    const { connectTimeoutMs, sessionSettings, plans } = this.#options
    const ask = async (): Promise<Memory> => {
      const { rows } = await client.query<GreetingRow>({ text: greetingQuery, types: columnTypes })
      const { version, prepared_max: preparedMax, standby, read_only: readOnly, process } = rows[0] as GreetingRow
      // A pooler answers the start of a connection itself, with a number of its own.
      const { processID = process } = client as { readonly processID?: number }
      const pooled = processID !== process
      if (sessionSettings !== undefined && !pooled) await client.query(sessionSettings)
      const greeting = { version, preparedMax, pooled, standby, readOnly }
      return {
        greeting,
        prepared: new PreparedStatements(pooled ? unkept : plans),
        settings: null,
        trustedUntil: performance.now() + trustedMs,
      }
    }
    try {
      const memory = await within(this.life.during(ask()), connectTimeoutMs, () => {
        throw new Error(`no answer within ${connectTimeoutMs} ms`)
      })
      memories.set(client, memory)
      return memory
    } catch (error) {
      client.release(true)
      cutOff(client)
      throw postgresError(this.#name, error, 'connect')
    }
  }

  /** A pool of the user's own may wait for ever; here nobody does. */
  async #checkOut(): Promise<PoolClient> {
    const giveBack = (unwanted: PoolClient): void => unwanted.release()
    try {
      // The pool's own words come first when it is bounded alike.
      return await within(this.life.during(this.#pool.connect(), giveBack), this.#options.connectTimeoutMs + 50, noneFree, giveBack)
    } catch (error) {
      throw postgresError(this.#name, error, 'connect')
    }
  }
}

/** In the words of the pool. */
const noneFreeText = 'timeout exceeded when trying to connect'

function noneFree(): never {
  throw new Error(noneFreeText)
}
