/**
 * Manages a queue's connections to PostgreSQL: a pool for statements, and one session that listens for notifications on
 * behalf of all waiting callers (`notification-waiters.ts`).
 *
 * Invariant: every statement ends within `timeoutMs`. The only exception is an upgrade of the tables, which
 * `endUpgrade` can cancel.
 */
import type { ClientConfig } from 'pg'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { clientName } from '../../../std/os/client-name.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { completeEncoding, encodingOf, type ServerEncoding } from '../../../connections/postgres/server-encoding.ts'
import { sqlState } from '../../../connections/postgres/errors.ts'
import { noResult, type PipelineStatement, type Result } from '../../../connections/postgres/pipeline.ts'
import { ConnectionPool } from '../../../connections/postgres/connection-pool.ts'
import type { PoolerOptions } from '../../../connections/postgres/pooler.ts'
import { toTextValue } from '../../../connections/postgres/text-values.ts'
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'
import { refuseRowSecurity } from '../../../connections/postgres/schema.ts'
import { sharedLocationOf, sharedLocationSql, type SchemaOptions, setUpSql } from '../../../connections/postgres/queue-and-lock-schema.ts'
import { lastVersion, versionRefusal } from '../../../connections/migration-steps.ts'
import { queueClosed } from '../contract.ts'
import { type QueueStatements, queueStatements } from './statements.ts'
import { leaseLostSqlState, queueTables, sharedQueueTables } from './sql.ts'
import { firstFormatVersion, queueSetUpLocks, setUpBlockedSqlState } from './upgrade.ts'
import { NotificationWaiters } from './notification-waiters.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'

export interface QueueClientOptions extends PoolerOptions {
  readonly settings: () => ClientConfig
  readonly schemas: SchemaOptions
  readonly setUp: boolean
  readonly timeoutMs: number
  readonly connectionsMax: number
}

export type QueueRow = Readonly<Record<string, string | number | boolean | null>>

interface QueueResult {
  readonly rows: QueueRow[]
  readonly changed: number
}

interface StatementOptions {
  readonly next?: string | undefined
  readonly reads?: true
  readonly timeoutMs?: number
  /** Aborting this signal closes the statement's connection. */
  readonly signal?: AbortSignal | undefined
}

/** This timeout is long because an upgrade copies every message. */
const upgradeTimeoutMs = 600_000
/** How often consumers that find no messages check whether row-level security is hiding them. */
const rowSecurityCheckMs = 5_000
/**
 * Makes the server cancel the running statement when the client disconnects. This setting is unavailable before
 * PostgreSQL 14 and on Windows. There, an upgrade of the queue tables runs to completion even after a disconnect.
 */
const clientCheckSql = `do $$ begin set local client_connection_check_interval = 100;
exception when undefined_object or invalid_parameter_value then null; end $$;`

export class QueueClient {
  readonly #options: QueueClientOptions
  readonly #lifetime = new Lifetime(queueClosed)
  readonly #upgrading = new AbortController()
  readonly #waiters: NotificationWaiters
  /** Both pools are created on first use. The TLS certificates are read at that time. */
  #callPool: ConnectionPool | null = null
  #listenPool: ConnectionPool | null = null
  #ready: Promise<void> | null = null
  #firstFormatTopics = 0
  #nextRowSecurityCheckAt = 0
  #schema = 'public'
  #encoding: ServerEncoding | null = null
  #statements = queueStatements(this.#schema)

  constructor(options: QueueClientOptions) {
    this.#options = options
    const acquire = (): Promise<PostgresConnection> => {
      this.#listenPool ??= this.#openPool('listen', 1)
      return this.#listenPool.acquire()
    }
    const delivery = { pooler: options.pooler, send: async (text: string) => (await this.#execute(text, null)).rows }
    this.#waiters = new NotificationWaiters(this.#lifetime, options.timeoutMs, acquire, delivery)
  }

  get closed(): boolean {
    return this.#lifetime.isClosed
  }

  get lifetime(): Lifetime {
    return this.#lifetime
  }

  get timeoutMs(): number {
    return this.#options.timeoutMs
  }

  /** The statements contain the name of the schema, so they are valid only after `setUp` has resolved. */
  get statements(): QueueStatements {
    return this.#statements
  }

  /** Valid only after `setUp` has resolved. */
  get encoding(): ServerEncoding {
    return this.#encoding ?? completeEncoding
  }

  /** Valid only after `setUp` has resolved. */
  isFirstFormat(topic: number): boolean {
    return topic <= this.#firstFormatTopics
  }

  /**
   * `next` runs afterwards on the same connection. When both statements succeed, the server cannot have restarted
   * between them.
   */
  async query(text: string, values: readonly unknown[] = [], next?: string): Promise<QueueResult> {
    await this.setUp()
    return this.#execute(text, values, { next })
  }

  /**
   * A read would still succeed on the old primary after a switchover, so this method also checks whether the server has
   * become read-only.
   */
  async read(text: string, values: readonly (string | number)[] = []): Promise<QueueResult> {
    await this.setUp()
    return this.#execute(text, values, { reads: true })
  }

  /** Throws 'engine-refused' if row-level security may be hiding rows of the queue tables. */
  async checkRowSecurity(): Promise<void> {
    refuseRowSecurity('PostgreSQL', (await this.#execute(this.statements.hidden, [])).rows[0]?.['hidden'])
  }

  /**
   * Checks only once per `rowSecurityCheckMs` for all waiting consumers, unless it finds a problem. A failure of the
   * query itself is ignored.
   */
  async checkRowSecurityIfDue(): Promise<void> {
    if (performance.now() < this.#nextRowSecurityCheckAt) return
    this.#nextRowSecurityCheckAt = performance.now() + rowSecurityCheckMs
    const hidden = (await this.#execute(this.statements.hidden, []).catch(() => null))?.rows[0]?.['hidden']
    if (typeof hidden === 'string') this.#nextRowSecurityCheckAt = 0
    refuseRowSecurity('PostgreSQL', hidden)
  }

  /** `place` identifies a partition or a message's status. See `NotificationWaiters.watch`. */
  watch(place: string, wake: () => void): Promise<() => void> {
    return this.#waiters.watch(place, wake)
  }

  endUpgrade(): void {
    this.#lifetime.after(this.#options.timeoutMs, 'idle', () => this.#upgrading.abort())
  }

  /** Closes the connections after the statements in flight have finished. */
  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      this.#upgrading.abort()
      await Promise.all([this.#callPool?.close(), this.#listenPool?.close()])
    })
  }

  /** Finds the queue tables, and creates or upgrades them if necessary. After the first success, further calls do nothing. */
  setUp(): Promise<void> {
    if (this.#lifetime.isClosed) return Promise.reject(queueClosed())
    if (this.#ready === null) {
      const ready = this.#setUpTables()
      this.#ready = ready
      ready.catch(() => {
        // Discard the failed setup, so that the next call retries it.
        if (this.#ready === ready) this.#ready = null
      })
    }
    return this.#ready
  }

  async #setUpTables(): Promise<void> {
    const { schemas, setUp, timeoutMs } = this.#options
    const place = sharedLocationOf(
      sharedQueueTables,
      schemas,
      (await this.#execute(sharedLocationSql(sharedQueueTables, schemas), [])).rows[0],
    )
    const { schema, isMade } = place
    this.#schema = schema
    this.#statements = queueStatements(schema)
    const tables = queueTables(schema)
    if (isMade) await this.checkRowSecurity()
    const found = isMade ? await this.#readVersion() : null
    if (found === lastVersion(tables)) return
    if (found === null && !setUp)
      throw new HeadraceError(
        'tables-missing',
        `PostgreSQL has no tables for queues in the schema ${schema}: run postgresQueueSql('${schema}') in a migration, or leave setUp on.`,
      )
    const versionError = (cause?: unknown) => versionRefusal(tables, 'PostgreSQL', found ?? 0, { details: { found: found ?? 0 }, cause })
    if (!setUp || (found ?? 0) > lastVersion(tables)) throw versionError()
    const workMs = found === null ? timeoutMs : upgradeTimeoutMs
    try {
      // PostgreSQL runs several statements that are sent in one query string as a single transaction.
      await this.#execute(
        `set transaction isolation level read committed; set local statement_timeout = ${timeoutMs}; ${clientCheckSql} ${queueSetUpLocks(quoteIdentifier(schema))}
        set local statement_timeout = ${workMs}; set local lock_timeout = ${timeoutMs}; ${setUpSql(sharedQueueTables, schemas, place)}`,
        null,
        { timeoutMs: timeoutMs + workMs, signal: found === null ? undefined : this.#upgrading.signal },
      )
    } catch (error) {
      throw found !== null && HeadraceError.is(error) && error.code === 'engine-refused' ? versionError(error) : error
    }
    await this.#readVersion()
  }

  async #readVersion(): Promise<number> {
    const { rows } = await this.#execute(this.statements.tables, []).catch((error: unknown) => {
      if (!HeadraceError.is(error) || error.code !== 'engine-timeout') throw error
      throw new HeadraceError(
        'engine-timeout',
        `PostgreSQL did not return the version of the queue tables within ${this.#options.timeoutMs} ms. Another process may be upgrading them: try again.`,
        { cause: error },
      )
    })
    const [meta] = rows
    this.#firstFormatTopics = Number(meta?.['first_format_topics'] ?? 0)
    const version = Number(meta?.['version'] ?? 0)
    return version === firstFormatVersion ? 0 : version
  }

  async #execute(text: string, values: readonly unknown[] | null, options: StatementOptions = {}): Promise<QueueResult> {
    const { next, reads, timeoutMs = this.#options.timeoutMs, signal } = options
    this.#lifetime.throwIfClosed()
    this.#callPool ??= this.#openPool('calls', this.#options.connectionsMax)
    let connection: PostgresConnection | undefined
    const abort = (): void => connection?.destroy()
    signal?.addEventListener('abort', abort)
    try {
      connection = await this.#callPool.acquire()
      if (signal?.aborted === true) throw queueClosed()
      this.#encoding ??= await encodingOf(connection, timeoutMs)
      let result: Result | undefined
      if (values === null) result = (await connection.script(text, 'statement', timeoutMs)).at(-1) ?? noResult
      else if (reads) result = (await connection.read(this.#withTimeout(connection, text, values), 'statement', timeoutMs))?.at(-1)
      else if (connection.serverInfo.pooled)
        result = (await connection.sendPipeline(this.#withTimeout(connection, text, values), 'statement', timeoutMs)).at(-1) ?? noResult
      else result = await connection.query(text, values, 'statement', timeoutMs)
      if (next !== undefined) await connection.script(next, 'statement', timeoutMs)
      if (result !== undefined) return { rows: result.rows as QueueRow[], changed: result.rowCount ?? 0 }
    } catch (error) {
      throw this.#lifetime.isClosed || signal?.aborted === true ? queueClosed() : this.#translateError(error as HeadraceError)
    } finally {
      signal?.removeEventListener('abort', abort)
      connection?.release()
    }
    // The server has become read-only, and the connection was closed. Retry on another connection. The recursion ends because a
    // new connection skips the read-only check.
    return this.#execute(text, values, options)
  }

  /** A shared session keeps no setting, so its timeout is set in the transaction of each statement. */
  #withTimeout({ serverInfo }: PostgresConnection, text: string, values: readonly unknown[]): PipelineStatement[] {
    const statement = { text, values: values.map(toTextValue), cacheable: false, rows: true }
    const timeout = `select set_config('statement_timeout', '${this.#options.timeoutMs}', true)`
    return serverInfo.pooled ? [{ ...statement, text: timeout, values: [] }, statement] : [statement]
  }

  #openPool(purpose: string, max: number): ConnectionPool {
    const { settings, timeoutMs, pooler } = this.#options
    return ConnectionPool.open(
      {
        ...settings(),
        application_name: `${sharedQueueTables.sessions}${purpose}:${clientName().slice(-12)}`,
        max,
      },
      // The timeout is not a startup parameter, which PgBouncer refuses and Neon drops.
      { name: 'queue', connectTimeoutMs: timeoutMs, statementsMax: 0, pooler, sessionSettings: `set statement_timeout = ${timeoutMs}` },
    )
  }

  /** Translates the SQLSTATE codes that the queue's functions and tables raise. */
  #translateError(original: HeadraceError): HeadraceError {
    const error = original.cause
    const code = sqlState(error)
    if (code === leaseLostSqlState) return new HeadraceError('lease-lost', 'The lease has ended.')
    if (code === setUpBlockedSqlState)
      return new HeadraceError(
        'engine-timeout',
        `The queue tables of PostgreSQL cannot be set up now: the call waited ${this.#options.timeoutMs} ms for ${errorMessage(error)}. Try again.`,
        { cause: error },
      )
    // A unique violation means that a message with the same id has been committed. A retry of the call finds that message.
    if (code === '23505')
      return new HeadraceError(
        'sql-conflict',
        'Another transaction has published a message under the same id in the meantime. Retry the call.',
        {
          cause: error,
        },
      )
    if (code === '42P01' || code === '42883')
      return new HeadraceError(
        'tables-missing',
        `PostgreSQL lacks tables or functions of the queue in the schema ${this.#schema}: run postgresQueueSql('${this.#schema}') in a migration. If they were moved, restart this program.`,
        { cause: error },
      )
    return original
  }
}
