/**
 * The lock engine for PostgreSQL. The protocol is in `sql.ts`.
 *
 * A lock is written to disk before it is granted, so it survives a server crash. A pooler in transaction mode
 * supports neither LISTEN nor session-level locks. Behind it, waiters keep their place in the queue, and poll.
 */
import { randomBytes } from 'node:crypto'
import type { Pool } from 'pg'
import { completeEncoding, encodingOf } from '../../../connections/postgres/server-encoding.ts'
import type { PipelineStatement, Result } from '../../../connections/postgres/pipeline.ts'
import { PostgresListener } from '../../../connections/postgres/listener.ts'
import { ConnectionPool } from '../../../connections/postgres/connection-pool.ts'
import { checkPoolerOption, type PoolerOptions } from '../../../connections/postgres/pooler.ts'
import { toTextValue } from '../../../connections/postgres/text-values.ts'
import { preparedStatementsMax } from '../../../connections/postgres/prepared-statements.ts'
import { postgresSettings } from '../../../connections/postgres/url.ts'
import { tableRefusedByPolicy } from '../../../connections/postgres/row-security.ts'
import { refuseRowSecurity } from '../../../connections/postgres/schema.ts'
import {
  checkSchemaOptions,
  hiddenSql,
  sharedLocationOf,
  sharedLocationSql,
  type SchemaOptions,
  setUpSql,
} from '../../../connections/postgres/queue-and-lock-schema.ts'
import { stepsRefusedSqlState } from '../../../connections/postgres/migration-steps.ts'
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'
import { lastVersion, versionRefusal } from '../../../connections/migration-steps.ts'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import type { ErrorCode } from '../../../std/errors/error-table.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { LockAnswer, LockEnd, LockEngine, LockEvents, LockHolder, LockRequest, LockStatus } from '../contract.ts'
import { clientName } from '../../../std/os/client-name.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import { CallBatcher, byHolder, byKey } from './call-batcher.ts'
import { lockStatements, lockTables, sharedLocks } from './sql.ts'

export interface PostgresQuery {
  readonly name?: string
  readonly text: string
  readonly values?: readonly unknown[]
}

/** The part of a `pg` client that the lock engine uses. */
interface PostgresClient {
  query(query: { readonly text: string; readonly values?: readonly unknown[] }): Promise<{ readonly rows: Record<string, unknown>[] }>
  on(event: 'notification', listener: (message: { readonly payload?: string | undefined }) => void): unknown
  on(event: 'error' | 'end', listener: (error?: Error) => void): unknown
}

/** The part of a `pg` pool that the lock engine uses. */
export interface PostgresPool {
  query(query: PostgresQuery): Promise<{ readonly rows: Record<string, unknown>[] }>
  connect(): Promise<PostgresClient & { release(destroy?: boolean): void }>
}

export interface PostgresLocksOptions extends SchemaOptions, PoolerOptions {
  /** The URL of the database: `postgres://user:password@host:port/database`. */
  readonly url?: string | undefined
  /**
   * An existing `pg` pool to use instead of `url`. The engine holds one of its connections from the first wait for a
   * lock until `close()`. The engine does not close the pool.
   */
  readonly pool?: PostgresPool | undefined
  /** If true, the first call creates any missing tables and functions. If false, run `postgresLocksSql()` in a migration. Default: true. */
  readonly setUp?: boolean | undefined
  /** The timeout of one call to PostgreSQL, in milliseconds. Default: 2000. */
  readonly timeoutMs?: number | undefined
  /** The maximum number of connections for lock calls. Does not apply if you pass `pool`. Default: 4. */
  readonly connectionsMax?: number | undefined
  /** The maximum number of waiters for one key. Default: 10000. */
  readonly waitersMax?: number | undefined
  /**
   * If true, a lock is flushed to disk before it is granted. If false, a server crash can lose the most recent locks,
   * as on Redis, but fencing tokens still increase. Default: true.
   */
  readonly durable?: boolean | undefined
  /** How long the row of an idle key is retained, in milliseconds. Default: one day. */
  readonly tokenMemoryMs?: number | undefined
}

const optionNames = [
  'url',
  'pool',
  'pooler',
  'headraceSchema',
  'schema',
  'setUp',
  'timeoutMs',
  'connectionsMax',
  'waitersMax',
  'durable',
  'tokenMemoryMs',
]
/** Without a listening session, a waiter is told after this time that the lock may be free, and asks again. */
const pollMs = 10
const pruneEveryMs = 600_000
const pruneRowsMax = 10_000
/** When a call finds no rows, the engine checks whether row-level security hides them, at most this often. */
const rowSecurityCheckTtlMs = 1_000
/** The wait is short, because the holder of the database lock is already replacing the outdated functions. */
const renewalWaitMs = 100
/** Listing the characters of a multibyte encoding, which happens once per process, may take longer than `timeoutMs`. */
const encodingTimeoutMs = 10_000

/**
 * Creates a lock engine for PostgreSQL.
 *
 * ```ts
 * const locks = createLocks(postgresLocks({ url: process.env.DATABASE_URL }))
 * await locks.using('report', () => sendReport())
 * await locks.close()
 * ```
 */
export function postgresLocks(options: PostgresLocksOptions): LockEngine {
  return new PostgresLockEngine(options)
}

/** `session` identifies the session that listens for the grant, and is '0' if there is none. */
type AcquireCall = LockRequest & { readonly session: string }
type ExtendCall = { readonly key: string; readonly id: string; readonly token: number; readonly ttlMs: number }
type ReleaseCall = { readonly key: string; readonly id: string }

class PostgresLockEngine implements LockEngine {
  readonly engine = 'postgres'
  readonly client = clientName()
  readonly tellsGaps = true
  readonly #lifetime = new Lifetime(() => new HeadraceError('engine-unavailable', 'The connection to PostgreSQL is closed.'))
  readonly #callPool: ConnectionPool
  readonly #listenPool: ConnectionPool
  /** Its `ready()` resolves to the number that identifies the listening session. */
  readonly #listener: PostgresListener<string>
  readonly #acquisitions = new CallBatcher<AcquireCall, LockAnswer>(byKey, (calls) => this.#acquire(calls))
  readonly #extensions = new CallBatcher<ExtendCall, LockEnd>(byHolder, (calls) => this.#extend(calls))
  readonly #releases = new CallBatcher<ReleaseCall, LockEnd>(byHolder, (calls) => this.#release(calls))
  readonly #schemas: SchemaOptions
  readonly #timeoutMs: number
  readonly #waitersMax: number
  readonly #durable: boolean
  readonly #tokenMemoryMs: number
  readonly #setsUp: boolean
  /** The statements contain the schema of the tables, so they are rebuilt when the setup has found that schema. */
  #statements = lockStatements('public')
  #rowSecuritySql = ''
  #encoding = completeEncoding
  #rowSecurityCheckedUntil = 0
  #events: LockEvents | null = null
  #setUp: Promise<void> | null = null

  constructor(options: PostgresLocksOptions) {
    checkNames('postgresLocks', options, optionNames)
    const {
      url,
      pool,
      pooler,
      headraceSchema,
      schema,
      setUp = true,
      timeoutMs = 2_000,
      connectionsMax = 4,
      waitersMax = 10_000,
      durable = true,
      tokenMemoryMs = 86_400_000,
    } = options
    if ((url === undefined) === (pool === undefined))
      throw new HeadraceError('option-invalid', 'Give the url of PostgreSQL or a pool of your own (exactly one of the two).')
    checkSchemaOptions('postgresLocks', options)
    checkPoolerOption('postgresLocks', options)
    checkInteger('timeoutMs', timeoutMs, 10, 60_000)
    checkInteger('connectionsMax', connectionsMax, 1, 1_000)
    checkInteger('waitersMax', waitersMax, 1, 1_000_000)
    checkInteger('tokenMemoryMs', tokenMemoryMs, 1_000, 30 * 86_400_000)
    this.#schemas = { headraceSchema, schema }
    this.#timeoutMs = timeoutMs
    this.#waitersMax = waitersMax
    this.#durable = durable
    this.#tokenMemoryMs = tokenMemoryMs
    this.#setsUp = setUp
    const poolOptions = { name: 'locks', connectTimeoutMs: timeoutMs, statementsMax: preparedStatementsMax, pooler }
    const config = {
      ...(url === undefined ? {} : postgresSettings('postgresLocks', url, { anyScheme: true })()),
      application_name: `${sharedLocks.sessions}${this.client.slice(this.client.lastIndexOf(':') + 1)}`,
    }
    const open = (max: number): ConnectionPool =>
      pool === undefined ? ConnectionPool.open({ ...config, max }, poolOptions) : ConnectionPool.wrap(pool as unknown as Pool, poolOptions)
    this.#callPool = open(connectionsMax)
    this.#listenPool = open(1)
    const delivery = {
      pooler,
      consequence: 'Callers that wait for a lock of postgresLocks must poll for it, which is slower',
      send: (text: string) => this.#query('testing its pooler', text),
    }
    this.#listener = new PostgresListener({
      lifetime: this.#lifetime,
      timeoutMs,
      acquire: () => this.#listenPool.acquire(),
      listen: listenAsWaiter,
      onNotification: (payload) => this.#onNotification(payload),
      delivery,
      onReconnected: () => this.#events?.gap(),
    })
  }

  listen(events: LockEvents): void {
    this.#events = events
  }

  async acquire(request: LockRequest): Promise<LockAnswer> {
    await this.#ready()
    this.#checkKey(request.key)
    const session = request.waitMs > 0 ? await this.#withTimeout('listening for locks', this.#listener.ready()) : '0'
    const answer = await this.#acquisitions.add({ ...request, session: session ?? '0' })
    return session === null && answer.state === 'queued'
      ? { ...answer, endsInMs: Math.min(answer.endsInMs, pollMs), mustPoll: true }
      : answer
  }

  async extend(key: string, id: string, token: number, ttlMs: number): Promise<LockEnd> {
    await this.#ready()
    this.#checkKey(key)
    return this.#extensions.add({ key, id, token, ttlMs })
  }

  async release(key: string, id: string): Promise<LockEnd> {
    await this.#ready()
    this.#checkKey(key)
    return this.#releases.add({ key, id })
  }

  /** If the database encoding cannot represent a key, the server refuses the whole statement, with the calls for other keys. */
  #checkKey(key: string): void {
    if (this.#encoding.encodeJson(key) === key) return
    throw new HeadraceError(
      'lock-key-invalid',
      'The key of a lock has a character that the encoding of the PostgreSQL database lacks. Use another key, or a database in UTF8.',
    )
  }

  async #acquire(calls: readonly AcquireCall[]): Promise<LockAnswer[]> {
    const names = ['key', 'id', 'session', 'permits', 'limit', 'ttlMs', 'waitMs', 'tokenFloor'] as const
    const rows = await this.#prepared('taking locks', 'acquire', [...toArrayLiterals(calls, names), this.#waitersMax, this.#durable])
    return rows.map(toAcquireResult)
  }

  async #extend(calls: readonly ExtendCall[]): Promise<LockEnd[]> {
    const lists = toArrayLiterals(calls, ['key', 'id', 'token', 'ttlMs'])
    const results = (await this.#prepared('extending locks', 'extend', [...lists, this.#durable])).map(toLockEnd)
    if (!results.some(({ held }) => held)) await this.#checkRowSecurity()
    return results
  }

  async #release(calls: readonly ReleaseCall[]): Promise<LockEnd[]> {
    const results = (await this.#prepared('releasing locks', 'release', [...toArrayLiterals(calls, ['key', 'id']), this.#durable])).map(
      toLockEnd,
    )
    if (!results.some(({ held }) => held)) await this.#checkRowSecurity()
    return results
  }

  /** Throws 'engine-refused' if row-level security may have hidden a call's rows. If the check itself fails, it passes. */
  async #checkRowSecurity(): Promise<void> {
    if (performance.now() < this.#rowSecurityCheckedUntil) return
    const [privileges] = await this.#query('checking its tables', this.#rowSecuritySql, []).catch(() => [])
    refuseRowSecurity('PostgreSQL', privileges?.['hidden'])
    this.#rowSecurityCheckedUntil = performance.now() + rowSecurityCheckTtlMs
  }

  async break(key: string, id = ''): Promise<number> {
    await this.#ready()
    this.#checkKey(key)
    const [row] = await this.#query('breaking a lock', this.#statements.break, [key, id, this.#timeoutMs])
    const broken = Number(row?.['broken'])
    if (broken === 0) await this.#checkRowSecurity()
    return broken
  }

  async list(max: number): Promise<LockStatus[]> {
    await this.#ready()
    const part: PipelineStatement = { text: this.#statements.list, values: [String(max)], cacheable: false, rows: true }
    const rows = await this.#send('listing locks', (connection) => connection.read([part], 'call', this.#timeoutMs))
    if (rows.length === 0) await this.#checkRowSecurity()
    return rows.map((row) => ({
      key: String(row['key']),
      limit: Number(row['capacity']),
      lastToken: Number(row['token']),
      waiting: Number(row['waiting']),
      holders: row['holders'] as LockHolder[],
    }))
  }

  close(): Promise<void> {
    return this.#lifetime.close(() => Promise.all([this.#callPool.close(), this.#listenPool.close()]))
  }

  #onNotification(payload: string): void {
    const [kind, value, id] = payload.split(' ')
    if (id === undefined) return
    if (kind === 'g') this.#events?.granted(id, Number(value))
    else if (kind === 'b') this.#events?.broken(id)
  }

  #ready(): Promise<void> {
    if (this.#setUp === null) {
      const setUp = this.#start()
      this.#setUp = setUp
      setUp.catch(() => {
        // Discard the failed setup, so that the next call retries it.
        if (this.#setUp === setUp) this.#setUp = null
      })
    }
    return this.#setUp
  }

  async #start(): Promise<void> {
    const [found] = await this.#query('looking for its tables', sharedLocationSql(sharedLocks, this.#schemas), [])
    const place = sharedLocationOf(sharedLocks, this.#schemas, found)
    const { schema } = place
    this.#statements = lockStatements(schema)
    this.#rowSecuritySql = hiddenSql(sharedLocks, schema)
    const [privileges] = await this.#query('checking its tables', this.#rowSecuritySql, [])
    refuseRowSecurity('PostgreSQL', privileges?.['hidden'])
    const readEncoding = async (connection: PostgresConnection): Promise<Result[]> => {
      this.#encoding = await encodingOf(connection, encodingTimeoutMs)
      return []
    }
    await this.#send('reading its encoding', readEncoding, encodingTimeoutMs)
    // Statements that are sent in one query string run in one transaction.
    const script = (waitMs: number): string =>
      `set transaction isolation level read committed; set local lock_timeout = ${waitMs}; ${setUpSql(sharedLocks, this.#schemas, place)}`
    const [row] = await this.#query('looking for its functions', this.#statements.installed, [])
    const tables = lockTables(schema)
    const version = Number(row?.['version'])
    if (row?.['installed'] !== true) {
      if (!this.#setsUp)
        throw new HeadraceError(
          'engine-refused',
          `PostgreSQL has no functions for locks in the schema ${schema}: run postgresLocksSql('${schema}') in a migration, or leave setUp on.`,
        )
      await this.#query('creating its tables', script(this.#timeoutMs))
    } else if (version > lastVersion(tables)) {
      throw versionRefusal(tables, 'PostgreSQL', version)
    } else if (row['outdated'] === true && this.#setsUp) {
      // Outdated SQL functions work, but may grant a lock to a disconnected waiter, or forget the place of a polling waiter.
      // The version does not show them, because a saved script can put them back. Ignore a failure to replace the
      // functions, because only the role that owns them can do so.
      await this.#query('renewing its functions', script(Math.min(renewalWaitMs, this.#timeoutMs))).catch(() => {})
    }
    const prune = (): Promise<unknown> => this.#query('pruning locks', this.#statements.prune, [this.#tokenMemoryMs, pruneRowsMax])
    this.#lifetime.every(pruneEveryMs, 'idle', () => prune().catch(() => {}))
  }

  /** If `values` is omitted, `text` may contain several statements. */
  #query(operation: string, text: string, values?: readonly unknown[]): Promise<Record<string, unknown>[]> {
    return this.#send(operation, async (connection) =>
      values === undefined
        ? connection.script(text, 'call', this.#timeoutMs)
        : [await connection.query(text, values, 'call', this.#timeoutMs)],
    )
  }

  /** The statement is planned once per connection, because planning takes a fifth of the time of a call. */
  #prepared(operation: string, call: 'acquire' | 'extend' | 'release', values: readonly unknown[]): Promise<Record<string, unknown>[]> {
    const part: PipelineStatement = {
      text: this.#statements[call],
      values: [...values, this.#timeoutMs].map(String),
      cacheable: true,
      rows: true,
    }
    return this.#send(operation, (connection) => connection.sendPipeline([part], 'call', this.#timeoutMs))
  }

  /**
   * The timeout includes the wait for a connection, and a call that has timed out is not sent when a connection becomes
   * free later. If `send` returns null, it is called again with another connection.
   */
  #send(
    operation: string,
    send: (connection: PostgresConnection) => Promise<Result[] | null>,
    timeoutMs = this.#timeoutMs,
  ): Promise<Record<string, unknown>[]> {
    let hasTimedOut = false
    let taken: PostgresConnection | undefined
    const attempt = async (): Promise<Record<string, unknown>[]> => {
      taken = await this.#callPool.acquire()
      try {
        const results = hasTimedOut ? [] : await send(taken)
        if (results !== null) return results.at(-1)?.rows ?? []
      } finally {
        taken.release()
      }
      return attempt()
    }
    const onTimeout = (): void => {
      hasTimedOut = true
      taken?.destroy()
    }
    return this.#withTimeout(operation, attempt(), onTimeout, timeoutMs)
  }

  async #withTimeout<T>(operation: string, work: Promise<T>, onTimeout?: () => void, timeoutMs = this.#timeoutMs): Promise<T> {
    const throwTimeout = (): never => {
      onTimeout?.()
      throw new HeadraceError('engine-timeout', `PostgreSQL did not answer within ${timeoutMs} ms while ${operation}.`)
    }
    try {
      return await withTimeout(work, timeoutMs, throwTimeout)
    } catch (error) {
      throw toLockError(error as HeadraceError)
    }
  }
}

/**
 * Makes a session listen on a channel with a new random number. The session also holds an advisory lock on that number,
 * which shows other clients that it is alive. Notifications to the number of an earlier session are not delivered.
 */
async function listenAsWaiter(send: (text: string) => Promise<unknown>): Promise<string> {
  const number = (randomBytes(8).readBigUInt64BE() >> 1n).toString()
  await send(`select pg_advisory_lock(${number})`)
  await send(`listen headrace_lock_${number}`)
  return number
}

/** Returns one array literal per name, with the value of that property in each call. */
function toArrayLiterals<Call>(calls: readonly Call[], names: readonly (keyof Call)[]): unknown[] {
  return names.map((name) => toTextValue(calls.map((call) => call[name])))
}

function toAcquireResult(row: Record<string, unknown>): LockAnswer {
  const { state, value, ms, token_before } = row as { state: number; value: string; ms: number; token_before: string }
  const tokenBefore = Number(token_before)
  switch (state) {
    case 1:
      return { state: 'granted', token: Number(value), remainingMs: ms }
    case 0:
      return { state: 'queued', endsInMs: ms, tokenBefore }
    case -1:
      return { state: 'refused', endsInMs: ms, tokenBefore }
    case -2:
      return { state: 'limit-differs', limit: Number(value) }
    default:
      return { state: 'full' }
  }
}

function toLockEnd(row: Record<string, unknown>): LockEnd {
  return { held: row['held'] === true, tokenBefore: row['token_before'] === null ? null : Number(row['token_before']) }
}

/** Maps SQL error codes to the codes that the other lock engines use, because the users of a lock send no SQL themselves. */
const engineCodes: Partial<Record<ErrorCode, ErrorCode>> = {
  'sql-busy': 'engine-timeout',
  'sql-conflict': 'engine-unavailable',
  'disk-full': 'engine-unavailable',
  'sql-failed': 'engine-failed',
}

function toLockError(error: HeadraceError): HeadraceError {
  const { code, message, details = {}, cause } = error
  const withCode = (other: ErrorCode, text: string): HeadraceError => new HeadraceError(other, text, { details, cause })
  if (details['sqlState'] === stepsRefusedSqlState) return error
  if (code === 'tables-missing' || code === 'tables-outdated')
    return withCode(
      'engine-failed',
      `PostgreSQL lacks the lock tables: ${errorMessage(cause)}. Run postgresLocksSql() in a migration. If the tables were moved, restart this program.`,
    )
  if (details['sqlState'] === '42501' && tableRefusedByPolicy(cause) === null)
    return withCode(code, `${message} Or run postgresLocksSql() as the owner.`)
  const other = engineCodes[code]
  return other === undefined ? error : withCode(other, message)
}
