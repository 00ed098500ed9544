/**
 * The connections of a queue on PostgreSQL: a pool for calls, and one session
 * that listens (`listener.ts`).
 *
 * What must hold: every statement ends within `timeoutMs` (but the work of an upgrade, which
 * `endUpgrade` ends), for past it the connection is destroyed; and after `close()` no
 * socket is left, also when the server is silent.
 */
import type { ClientConfig, Pool, PoolClient, PoolConfig } from 'pg'
import { HeadraceError } from '../../std/errors.ts'
import { clientName } from '../../std/client-name.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { errorMessage } from '../../std/thrown.ts'
import { within } from '../../std/within.ts'
import { connectionLost, postgresError, sqlState } from '../../connections/postgres-errors.ts'
import { hearClients } from '../../connections/postgres-pool.ts'
import { type QueueCalls, queueCalls } from './calls.ts'
import { destroySocket, driver } from './driver.ts'
import { Listener } from './listener.ts'
import { leaseOver, postgresQueueSql, quoted } from './sql.ts'
import { firstQueueTablesVersion, queueTablesVersion } from './tables.ts'
import { queueSetUpLocks, setUpBlocked } from './upgrade.ts'

export interface QueueClientOptions {
  /** What the url says. */
  readonly settings: () => ClientConfig
  readonly schema: string
  readonly setUp: boolean
  readonly timeoutMs: number
  readonly connectionsMax: number
}

export type QueueRow = Readonly<Record<string, string | number | boolean | null>>

interface QueueAnswer {
  readonly rows: QueueRow[]
  readonly changed: number
}

interface StatementOptions {
  readonly next?: string | undefined
  readonly timeoutMs?: number
  /** Closes the connection. */
  readonly signal?: AbortSignal | undefined
}

const name = 'queue'
/** How long an upgrade may take, in milliseconds: it copies every message. */
const upgradeTimeoutMs = 600_000
/** The server ends its work when the client is gone. Before PostgreSQL 14, and on Windows, it cannot: there the upgrade goes on to its end. */
const watchClient = `do $$ begin set local client_connection_check_interval = 100;
exception when undefined_object or invalid_parameter_value then null; end $$;`

export class QueueClient {
  readonly calls: QueueCalls
  readonly #options: QueueClientOptions
  readonly #life = new Lifetime(queueClosed)
  readonly #upgrading = new AbortController()
  readonly #listener: Listener
  /** Of the pool, until their sockets have ended. */
  readonly #clients = new Set<PoolClient>()
  #pool: Promise<Pool> | null = null
  #ready: Promise<void> | null = null
  #firstFormatTopics = 0

  constructor(options: QueueClientOptions) {
    this.#options = options
    this.calls = queueCalls(options.schema)
    this.#listener = new Listener({
      life: this.#life,
      timeoutMs: options.timeoutMs,
      config: () => this.#config('listen'),
    })
  }

  get closed(): boolean {
    return this.#life.isOver
  }

  get timeoutMs(): number {
    return this.#options.timeoutMs
  }

  /** Of a topic by its number, after the first call. */
  isFirstFormat(topic: number): boolean {
    return topic <= this.#firstFormatTopics
  }

  /** One statement; its rows, and how many it changed. `next` follows on the same connection: if both are answered, the server lived on between them. */
  async query(text: string, values: readonly unknown[] = [], next?: string): Promise<QueueAnswer> {
    await this.#setUp()
    return this.#within(text, values, { next })
  }

  /** As `Listener.watch`. */
  watch(place: string, wake: () => void): Promise<() => void> {
    return this.#listener.watch(place, wake)
  }

  endUpgrade(): void {
    this.#life.after(this.#options.timeoutMs, 'idle', () => this.#upgrading.abort())
  }

  /** Waits for the statements that are on their way. */
  close(): Promise<void> {
    return this.#life.close(async () => {
      this.#upgrading.abort()
      const pool = await this.#pool?.catch(() => null)
      await pool?.end().catch(() => {})
      // The pool has only said goodbye: a server that is silent would keep the sockets half open.
      for (const client of this.#clients) destroySocket(client)
    })
  }

  #setUp(): Promise<void> {
    if (this.#life.isOver) return Promise.reject(queueClosed())
    if (this.#ready === null) {
      const ready = this.#start()
      this.#ready = ready
      ready.catch(() => {
        // The next call tries again.
        if (this.#ready === ready) this.#ready = null
      })
    }
    return this.#ready
  }

  async #start(): Promise<void> {
    const { schema, setUp, timeoutMs } = this.#options
    const script = `postgresQueueSql('${schema}')`
    const { rows } = await this.#within(this.calls.version, [])
    const found = rows[0]?.['found'] === null ? null : await this.#version()
    if (found === queueTablesVersion) return
    if (found === null && !setUp)
      throw new HeadraceError(
        'tables-missing',
        `PostgreSQL has no tables for queues in the schema ${schema}: run ${script} in a migration, or leave setUp on.`,
      )
    const outdated = (remedy: string, cause?: unknown): HeadraceError =>
      new HeadraceError(
        'tables-outdated',
        `The queue tables (headrace_queue_…) of PostgreSQL ${found === firstQueueTablesVersion ? 'were made by an earlier release' : `have version ${found}; this Headrace needs version ${queueTablesVersion}`}. ${remedy}`,
        { details: { found, needed: queueTablesVersion }, cause },
      )
    if (found !== null && found > queueTablesVersion && found !== firstQueueTablesVersion)
      throw outdated('Use the newer Headrace that made them.')
    const migrate = `Run ${script} in a migration, as the owner of the tables: it upgrades them in place.`
    if (!setUp) throw outdated(migrate)
    const workMs = found === null ? timeoutMs : upgradeTimeoutMs
    try {
      // Several statements in one text are one transaction.
      await this.#within(
        `set transaction isolation level read committed; set local statement_timeout = ${timeoutMs}; ${watchClient} ${queueSetUpLocks(quoted(schema))}
        set local statement_timeout = ${workMs}; set local lock_timeout = ${timeoutMs}; ${postgresQueueSql(schema)}`,
        null,
        { timeoutMs: timeoutMs + workMs, signal: found === null ? undefined : this.#upgrading.signal },
      )
    } catch (error) {
      throw found !== null && HeadraceError.is(error) && error.code === 'engine-refused' ? outdated(migrate, error) : error
    }
    await this.#version()
  }

  async #version(): Promise<number> {
    const { rows } = await this.#within(this.calls.tables, []).catch((error: unknown) => {
      if (!HeadraceError.is(error) || error.code !== 'engine-timeout') throw error
      throw new HeadraceError(
        'engine-timeout',
        `PostgreSQL did not tell the version of the queue tables within ${this.#options.timeoutMs} ms. Another process may be upgrading them: try again.`,
        { cause: error },
      )
    })
    const [meta] = rows
    this.#firstFormatTopics = Number(meta?.['first_format_topics'] ?? 0)
    return Number(meta?.['version'] ?? 0)
  }

  async #within(text: string, values: readonly unknown[] | null, options: StatementOptions = {}): Promise<QueueAnswer> {
    const { next, timeoutMs = this.#options.timeoutMs, signal } = options
    this.#life.check()
    const client = await this.#connect()
    let broken = false
    const breaks = (): void => {
      broken = true
    }
    client.on('error', breaks)
    const abort = (): void => destroySocket(client)
    signal?.addEventListener('abort', abort)
    const answered = <T>(running: Promise<T>): Promise<T> =>
      within(running, timeoutMs, () => {
        broken = true
        throw new HeadraceError('engine-timeout', `PostgreSQL did not answer a call of the queue within ${timeoutMs} ms.`)
      })
    try {
      if (signal?.aborted === true) throw queueClosed()
      const result = await answered(values === null ? client.query(text) : client.query({ text, values: values as unknown[] }))
      if (next !== undefined) await answered(client.query(next))
      return { rows: (result.rows ?? []) as QueueRow[], changed: result.rowCount ?? 0 }
    } catch (error) {
      if (connectionLost(error)) broken = true
      throw this.#life.isOver || signal?.aborted === true ? queueClosed() : this.#explained(error)
    } finally {
      signal?.removeEventListener('abort', abort)
      client.off('error', breaks)
      this.#release(client, broken)
    }
  }

  #release(client: PoolClient, isBroken: boolean): void {
    client.release(isBroken)
    // A pool that ends would wait until the server has closed it.
    if (isBroken || this.#life.isOver) destroySocket(client)
  }

  async #connect(): Promise<PoolClient> {
    if (this.#pool === null) {
      const pool = this.#open()
      this.#pool = pool
      pool.catch(() => {
        if (this.#pool === pool) this.#pool = null
      })
    }
    try {
      // A pool that ends serves nobody who waits for it, and does not tell them.
      return await this.#life.during((await this.#pool).connect(), (unwanted) => this.#release(unwanted, false))
    } catch (error) {
      throw this.#life.isOver ? queueClosed() : postgresError(name, error, 'connect')
    }
  }

  async #open(): Promise<Pool> {
    const { Pool } = await driver()
    const pool = new Pool({ ...this.#config('calls'), max: this.#options.connectionsMax, allowExitOnIdle: true, idleTimeoutMillis: 60_000 })
    // A connection that breaks while it idles is gone from the pool; the next call opens another.
    pool.on('error', () => {})
    pool.on('connect', (client) => this.#clients.add(client))
    pool.on('remove', (client) => this.#clients.delete(client))
    hearClients(pool)
    return pool
  }

  #config(what: string): PoolConfig {
    const { settings, timeoutMs } = this.#options
    return {
      ...settings(),
      application_name: `headrace-queue:${what}:${clientName().slice(-12)}`,
      connectionTimeoutMillis: timeoutMs,
      statement_timeout: timeoutMs,
      keepAlive: true,
    }
  }

  #explained(error: unknown): HeadraceError {
    const code = sqlState(error)
    if (code === leaseOver) return new HeadraceError('lease-lost', 'The lease is over.')
    if (code === setUpBlocked)
      return new HeadraceError(
        'engine-timeout',
        `The queue tables of PostgreSQL cannot be set up now: the call waited ${this.#options.timeoutMs} ms for ${errorMessage(error)}. Try again.`,
        { cause: error },
      )
    // What an id collides with is committed by now: the same call finds it there.
    if (code === '23505')
      return new HeadraceError(
        'sql-conflict',
        'Another transaction has published a message under the same id meanwhile. Repeat the call.',
        {
          cause: error,
        },
      )
    if (code === '42P01' || code === '42883')
      return new HeadraceError(
        'tables-missing',
        `PostgreSQL lacks tables or functions of the queue in the schema ${this.#options.schema}: run postgresQueueSql('${this.#options.schema}') in a migration.`,
        { cause: error },
      )
    return postgresError(name, error, 'statement')
  }
}

export const queueClosed = (): HeadraceError => new HeadraceError('queue-closed', 'The queue is closed: do not use it after close().')
