/**
 * The connections of a queue on PostgreSQL: a pool for calls, and one session
 * that listens while somebody waits for messages.
 *
 * What must hold: every statement ends within `timeoutMs` (but the work of an upgrade, which
 * `endUpgrade` ends), for past it the connection is destroyed;
 * when the session that listens is lost, all who wait are woken,
 * because notifications may have been missed, and another one is opened.
 */
import type { Client, ClientConfig, Pool, PoolClient, PoolConfig } from 'pg'
import { HeadraceError } from '../../std/errors.ts'
import { backoffMs } from '../../std/backoff.ts'
import { clientName } from '../../std/client-name.ts'
import { errorMessage } from '../../std/thrown.ts'
import { within } from '../../std/within.ts'
import { connectionLost, postgresError, sqlState } from '../../connections/postgres-errors.ts'
import { hearClients } from '../../connections/postgres-pool.ts'
import { type QueueCalls, queueCalls } from './calls.ts'
import { leaseOver, postgresQueueSql, queueChannel, quoted } from './sql.ts'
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

const reconnectBaseMs = 50
const reconnectMaxMs = 1_000
const name = 'queue'
/** How long an upgrade may take, in milliseconds: it copies every message. */
const upgradeTimeoutMs = 600_000
/** The server ends its work when the client is gone. Before PostgreSQL 14, and on Windows, it cannot: there the upgrade goes on to its end. */
const watchClient = `do $$ begin set local client_connection_check_interval = 100;
exception when undefined_object or invalid_parameter_value then null; end $$;`

export class QueueClient {
  readonly calls: QueueCalls
  readonly #options: QueueClientOptions
  readonly #waiting = new Map<string, Set<() => void>>()
  readonly #upgrading = new AbortController()
  #pool: Promise<Pool> | null = null
  #ready: Promise<void> | null = null
  #session: Client | null = null
  #listening: Promise<void> | null = null
  #retry: NodeJS.Timeout | null = null
  #firstFormatTopics = 0
  #closed = false

  constructor(options: QueueClientOptions) {
    this.#options = options
    this.calls = queueCalls(options.schema)
  }

  get closed(): boolean {
    return this.#closed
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

  /** Calls back when there may be something new at a place, as the functions of the queue notify it, or notifications may have been missed; returns the way to stop. */
  async watch(place: string, wake: () => void): Promise<() => void> {
    let waiting = this.#waiting.get(place)
    if (waiting === undefined) {
      waiting = new Set()
      this.#waiting.set(place, waiting)
    }
    waiting.add(wake)
    const stop = (): void => {
      waiting.delete(wake)
      if (waiting.size === 0 && this.#waiting.get(place) === waiting) this.#waiting.delete(place)
    }
    try {
      await this.#listen()
    } catch (error) {
      stop()
      throw error
    }
    return stop
  }

  endUpgrade(): void {
    setTimeout(() => this.#upgrading.abort(), this.#options.timeoutMs).unref()
  }

  async close(): Promise<void> {
    if (this.#closed) return
    this.#closed = true
    this.#upgrading.abort()
    if (this.#retry !== null) clearTimeout(this.#retry)
    this.#wakeAll()
    destroy(this.#session)
    const pool = await this.#pool?.catch(() => null)
    await pool?.end().catch(() => {})
  }

  #setUp(): Promise<void> {
    if (this.#closed) return Promise.reject(queueClosed())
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
    if (this.#closed) throw queueClosed()
    const client = await this.#connect()
    let broken = false
    const breaks = (): void => {
      broken = true
    }
    client.on('error', breaks)
    const abort = (): void => destroyStream(client)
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
      throw this.#closed || signal?.aborted === true ? queueClosed() : this.#explained(error)
    } finally {
      signal?.removeEventListener('abort', abort)
      client.off('error', breaks)
      client.release(broken)
      if (broken) destroyStream(client)
    }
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
      return await (await this.#pool).connect()
    } catch (error) {
      throw this.#closed ? queueClosed() : postgresError(name, error, 'connect')
    }
  }

  async #open(): Promise<Pool> {
    const { Pool } = await driver()
    const pool = new Pool({ ...this.#config('calls'), max: this.#options.connectionsMax, allowExitOnIdle: true, idleTimeoutMillis: 60_000 })
    // A connection that breaks while it idles is gone from the pool; the next call opens another.
    pool.on('error', () => {})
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

  #listen(): Promise<void> {
    if (this.#listening === null) {
      const listening = this.#openSession()
      this.#listening = listening
      listening.catch(() => {
        if (this.#listening === listening) this.#listening = null
      })
    }
    return this.#listening
  }

  async #openSession(): Promise<void> {
    const { Client } = await driver()
    if (this.#closed) throw queueClosed()
    const session = new Client(this.#config('listen'))
    let over = false
    const lose = (): void => {
      if (over) return
      over = true
      destroy(session)
      if (this.#session === session) this.#lost()
    }
    session.on('error', lose)
    session.on('end', lose)
    session.on('notification', ({ payload = '' }) => this.#hear(payload))
    try {
      await session.connect()
      await session.query(`listen ${queueChannel}`)
    } catch (error) {
      over = true
      destroy(session)
      throw this.#explained(error)
    }
    if (over || this.#closed) {
      destroy(session)
      throw queueClosed()
    }
    this.#session = session
  }

  #lost(): void {
    this.#session = null
    this.#listening = null
    if (this.#closed) return
    this.#wakeAll()
    const again = (attempt: number): void => {
      if (this.#closed || this.#waiting.size === 0) return
      this.#retry = setTimeout(
        () => {
          this.#listen().then(
            () => this.#wakeAll(),
            () => again(attempt + 1),
          )
        },
        backoffMs(attempt, reconnectBaseMs, reconnectMaxMs),
      )
      this.#retry.unref()
    }
    again(0)
  }

  #hear(payload: string): void {
    if (payload.endsWith(' *')) {
      const topic = payload.slice(0, -1)
      for (const [place, waiting] of this.#waiting) if (place.startsWith(topic)) for (const wake of waiting) wake()
      return
    }
    for (const wake of this.#waiting.get(payload) ?? []) wake()
  }

  #wakeAll(): void {
    for (const waiting of this.#waiting.values()) for (const wake of waiting) wake()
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

function destroy(session: Client | null): void {
  if (session === null) return
  session.on('error', () => {})
  session.end().catch(() => {})
  destroyStream(session)
}

/** The client would wait for answers that are under way. */
function destroyStream(client: object): void {
  ;(client as { readonly connection?: { readonly stream?: { destroy(): void } } }).connection?.stream?.destroy()
}

/** The client library, which is the user's to install. */
async function driver(): Promise<typeof import('pg')> {
  try {
    const module = (await import('pg')) as typeof import('pg') & { readonly default?: typeof import('pg') }
    return module.default ?? module
  } catch (error) {
    throw new HeadraceError('engine-refused', 'The package pg is missing: npm install pg', { cause: error })
  }
}
