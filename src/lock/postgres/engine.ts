/**
 * Locks on PostgreSQL. The protocol is in `sql.ts`.
 *
 * A lock is on disk before it is granted, so it outlives a crash of the server.
 * The engine needs sessions of its own: not through a pooler in transaction mode, which
 * gives neither LISTEN nor session locks.
 */
import { randomBytes } from 'node:crypto'
import type { Pool } from 'pg'
import { completeEncoding, encodingOf } from '../../connections/postgres/encoding.ts'
import type { PipelineStatement, Result } from '../../connections/postgres/pipeline.ts'
import { PostgresListener } from '../../connections/postgres/listener.ts'
import { ConnectionPool } from '../../connections/postgres/pool.ts'
import { preparedStatementsMax } from '../../connections/postgres/prepared-statements.ts'
import { postgresSettings } from '../../connections/postgres/url.ts'
import { tableRefusedByPolicy } from '../../connections/postgres/row-security.ts'
import { refuseRowSecurity } from '../../connections/postgres/schema.ts'
import {
  checkSchemaOptions,
  hiddenSql,
  sharedLocationOf,
  sharedLocationSql,
  type SchemaOptions,
  setUpSql,
} from '../../connections/postgres/shared-tables.ts'
import { stepsRefusedSqlState } from '../../connections/postgres/migration-steps.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import { lastVersion, versionRefusal } from '../../connections/migration-steps.ts'
import { checkNames, checkInteger } from '../../std/options/bounds.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { LockAnswer, LockEnd, LockEngine, LockEvents, LockHolder, LockRequest, LockStatus } from '../contract.ts'
import { clientName } from '../../std/os/client-name.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { CallBatcher, byHolder, byKey } from './call-batching.ts'
import { lockStatements, lockTables, sharedLocks } from './sql.ts'

export interface PostgresQuery {
  readonly name?: string
  readonly text: string
  readonly values?: readonly unknown[]
}

/** The part of a `pg` client that is used here. */
interface PostgresClient {
  query(query: { readonly text: string; readonly values?: readonly unknown[] }): Promise<{ readonly rows: Record<string, unknown>[] }>
  on(event: 'notification', listener: (message: { readonly payload?: string | undefined }) => void): unknown
  on(event: 'error' | 'end', listener: (error?: Error) => void): unknown
}

/** The part of a `pg` pool that is used here. */
export interface PostgresPool {
  query(query: PostgresQuery): Promise<{ readonly rows: Record<string, unknown>[] }>
  connect(): Promise<PostgresClient & { release(destroy?: boolean): void }>
}

export interface PostgresLocksOptions extends SchemaOptions {
  /** `postgres://user:password@host:port/database`. */
  readonly url?: string | undefined
  /** A pool of your own instead (`pg`); one of its connections is kept from the first wait until `close()`. It is not closed here. */
  readonly pool?: PostgresPool | undefined
  /** Creates what is missing at the first call. Default: true. Otherwise run `postgresLocksSql()` in a migration. */
  readonly setUp?: boolean | undefined
  /** Longest time for one call, in milliseconds. Default: 2000. */
  readonly timeoutMs?: number | undefined
  /** Connections for calls. Default: 4. Not with a pool of your own. */
  readonly connectionsMax?: number | undefined
  /** How many may wait for one key. Default: 10000. */
  readonly waitersMax?: number | undefined
  /** Waits for the disk before a lock is granted. Default: true. With false a crash of the server can forget the last locks, as Redis does; tokens grow all the same. */
  readonly durable?: boolean | undefined
  /** How long the row of an idle key is kept, in milliseconds. Default: one day. */
  readonly tokenMemoryMs?: number | undefined
}

const optionNames = [
  'url',
  'pool',
  'headraceSchema',
  'schema',
  'setUp',
  'timeoutMs',
  'connectionsMax',
  'waitersMax',
  'durable',
  'tokenMemoryMs',
]
const pruneEveryMs = 600_000
const pruneRowsMax = 10_000
/** How long calls that find no rows trust that none are hidden from them, in milliseconds. */
const rowSecurityCheckTtlMs = 1_000
/** How long a renewal of the functions waits for a lock, in milliseconds: whoever holds it is renewing them. */
const renewalWaitMs = 100
/** Listing the characters of a multibyte encoding, once per process, may take longer than `timeoutMs`. */
const encodingTimeoutMs = 10_000

/** Locks on PostgreSQL: `createLocks(postgresLocks({ url }))`. */
export function postgresLocks(options: PostgresLocksOptions): LockEngine {
  return new PostgresLockEngine(options)
}

/** A call that takes a lock, with the session that listens for it; '0' when it does not wait. */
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
  /** Gives the number of the session that listens. */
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
  /** They name the schema of the tables, which the set-up finds. */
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
    const poolOptions = { name: 'locks', connectTimeoutMs: timeoutMs, statementsMax: preparedStatementsMax }
    const config = {
      ...(url === undefined ? {} : postgresSettings('postgresLocks', url)()),
      application_name: `${sharedLocks.sessions}${this.client.slice(this.client.lastIndexOf(':') + 1)}`,
    }
    const open = (max: number): ConnectionPool =>
      pool === undefined ? ConnectionPool.open({ ...config, max }, poolOptions) : ConnectionPool.wrap(pool as unknown as Pool, poolOptions)
    this.#callPool = open(connectionsMax)
    this.#listenPool = open(1)
    this.#listener = new PostgresListener({
      lifetime: this.#lifetime,
      timeoutMs,
      acquire: () => this.#listenPool.acquire(),
      listen: listenAsWaiter,
      onNotification: (payload) => this.#onNotification(payload),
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
    return this.#acquisitions.add({ ...request, session })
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

  /** The server would refuse the whole statement, which has the calls for other keys too. */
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

  /** Throws 'engine-refused' when row-level security may be the reason why a call found nothing. If this look fails, its answer stands. */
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
        // The next call tries again.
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
    // Several statements in one text are one transaction.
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
    } else if (version !== lastVersion(tables)) {
      if (!this.#setsUp || version > lastVersion(tables)) throw versionRefusal(tables, 'PostgreSQL', version)
      await this.#query('upgrading its tables', script(this.#timeoutMs))
    } else if (row['outdated'] === true && this.#setsUp) {
      // The first functions work, but may grant a lock to a waiter that is gone. Only their owner can replace them.
      await this.#query('renewing its functions', script(Math.min(renewalWaitMs, this.#timeoutMs))).catch(() => {})
    }
    const prune = (): Promise<unknown> => this.#query('pruning locks', this.#statements.prune, [this.#tokenMemoryMs, pruneRowsMax])
    this.#lifetime.every(pruneEveryMs, 'idle', () => prune().catch(() => {}))
  }

  /** Without `values`, the text may have several statements. */
  #query(operation: string, text: string, values?: readonly unknown[]): Promise<Record<string, unknown>[]> {
    return this.#send(operation, async (connection) =>
      values === undefined
        ? connection.script(text, 'call', this.#timeoutMs)
        : [await connection.query(text, values, 'call', this.#timeoutMs)],
    )
  }

  /** Planned once for each connection: planning costs a fifth of a call. */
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
   * The wait for a connection counts: a call that has run out of time is not sent when one comes free at last.
   * When `send` gives null, it is called again with another connection.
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
 * A session listens under a number of its own, and holds the advisory lock that shows
 * the others that it is alive. Pushes to the number of an earlier session reach nobody.
 */
async function listenAsWaiter(send: (text: string) => Promise<unknown>): Promise<string> {
  const number = (randomBytes(8).readBigUInt64BE() >> 1n).toString()
  await send(`select pg_advisory_lock(${number})`)
  await send(`listen headrace_lock_${number}`)
  return number
}

/** For each name the array of what the calls have under it. https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO */
function toArrayLiterals<Call>(calls: readonly Call[], names: readonly (keyof Call)[]): string[] {
  return names.map((name) => `{${calls.map((call) => `"${String(call[name]).replace(/["\\]/g, '\\$&')}"`).join(',')}}`)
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

/** The users of a lock send no SQL: they hear the codes that its other engines have. */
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
