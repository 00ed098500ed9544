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
import type { Part, Result } from '../../connections/postgres/pipeline.ts'
import { PostgresListener } from '../../connections/postgres/listener.ts'
import { ConnectionPool } from '../../connections/postgres/pool.ts'
import { preparedStatementsMax } from '../../connections/postgres/prepared-statements.ts'
import { postgresSettings } from '../../connections/postgres/url.ts'
import { refusedByPolicy } from '../../connections/postgres/row-security.ts'
import { refuseRowSecurity } from '../../connections/postgres/schema.ts'
import { checkSchemaOptions, hiddenSql, placeOf, placeSql, type SchemaOptions, setUpSql } from '../../connections/postgres/shared-tables.ts'
import { stepsRefused } from '../../connections/postgres/migration-steps.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import { lastVersion, versionRefusal } from '../../connections/migration-steps.ts'
import { checkNames, checkWhole } from '../../std/options/bounds.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { LockAnswer, LockEnd, LockEngine, LockEvents, LockHolder, LockRequest, LockStatus } from '../contract.ts'
import { clientName } from '../../std/os/client-name.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { within } from '../../std/async/timeout.ts'
import { Batch, byHolder, byKey } from './call-batching.ts'
import { lockCalls, lockTables, sharedLocks } from './sql.ts'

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
const trustMs = 1_000
/** How long a renewal of the functions waits for a lock, in milliseconds: whoever holds it is renewing them. */
const renewalWaitMs = 100
/** Listing the characters of a multibyte encoding, once per process, may take longer than `timeoutMs`. */
const encodingTimeoutMs = 10_000

/** Locks on PostgreSQL: `createLocks(postgresLocks({ url }))`. */
export function postgresLocks(options: PostgresLocksOptions): LockEngine {
  return new PostgresLockEngine(options)
}

/** A call that takes a lock, with the session that listens for it; '0' when it does not wait. */
type Taking = LockRequest & { readonly session: string }
type Extension = { readonly key: string; readonly id: string; readonly token: number; readonly ttlMs: number }
type Release = { readonly key: string; readonly id: string }

class PostgresLockEngine implements LockEngine {
  readonly engine = 'postgres'
  readonly client = clientName()
  readonly tellsGaps = true
  readonly #life = new Lifetime(() => new HeadraceError('engine-unavailable', 'The connection to PostgreSQL is closed.'))
  readonly #callPool: ConnectionPool
  readonly #listenPool: ConnectionPool
  /** Gives the number of the session that listens. */
  readonly #listener: PostgresListener<string>
  readonly #takings = new Batch<Taking, LockAnswer>(byKey, (calls) => this.#take(calls))
  readonly #extensions = new Batch<Extension, LockEnd>(byHolder, (calls) => this.#extend(calls))
  readonly #releases = new Batch<Release, LockEnd>(byHolder, (calls) => this.#release(calls))
  readonly #schemas: SchemaOptions
  readonly #timeoutMs: number
  readonly #waitersMax: number
  readonly #durable: boolean
  readonly #tokenMemoryMs: number
  readonly #setsUp: boolean
  /** They name the schema of the tables, which the set-up finds. */
  #calls = lockCalls('public')
  #hiddenSql = ''
  #encoding = completeEncoding
  #trustedUntil = 0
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
    checkWhole('timeoutMs', timeoutMs, 10, 60_000)
    checkWhole('connectionsMax', connectionsMax, 1, 1_000)
    checkWhole('waitersMax', waitersMax, 1, 1_000_000)
    checkWhole('tokenMemoryMs', tokenMemoryMs, 1_000, 30 * 86_400_000)
    this.#schemas = { headraceSchema, schema }
    this.#timeoutMs = timeoutMs
    this.#waitersMax = waitersMax
    this.#durable = durable
    this.#tokenMemoryMs = tokenMemoryMs
    this.#setsUp = setUp
    const alike = { name: 'locks', connectTimeoutMs: timeoutMs, statementsMax: preparedStatementsMax }
    const config = {
      ...(url === undefined ? {} : postgresSettings('postgresLocks', url)()),
      application_name: `${sharedLocks.sessions}${this.client.slice(this.client.lastIndexOf(':') + 1)}`,
    }
    const open = (max: number): ConnectionPool =>
      pool === undefined ? ConnectionPool.open({ ...config, max }, alike) : ConnectionPool.over(pool as unknown as Pool, alike)
    this.#callPool = open(connectionsMax)
    this.#listenPool = open(1)
    this.#listener = new PostgresListener({
      life: this.#life,
      timeoutMs,
      take: () => this.#listenPool.take(),
      listen: listenAsWaiter,
      hear: (payload) => this.#hear(payload),
      gap: () => this.#events?.gap(),
    })
  }

  listen(events: LockEvents): void {
    this.#events = events
  }

  async acquire(request: LockRequest): Promise<LockAnswer> {
    await this.#ready()
    this.#checkKey(request.key)
    const session = request.waitMs > 0 ? await this.#within('listening for locks', this.#listener.ready()) : '0'
    return this.#takings.add({ ...request, session })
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
    if (this.#encoding.json(key) === key) return
    throw new HeadraceError(
      'lock-key-invalid',
      'The key of a lock has a character that the encoding of the PostgreSQL database lacks. Use another key, or a database in UTF8.',
    )
  }

  async #take(calls: readonly Taking[]): Promise<LockAnswer[]> {
    const names = ['key', 'id', 'session', 'permits', 'limit', 'ttlMs', 'waitMs', 'tokenFloor'] as const
    const rows = await this.#prepared('taking locks', 'acquire', [...listsOf(calls, names), this.#waitersMax, this.#durable])
    return rows.map(answerOf)
  }

  async #extend(calls: readonly Extension[]): Promise<LockEnd[]> {
    const lists = listsOf(calls, ['key', 'id', 'token', 'ttlMs'])
    const ends = (await this.#prepared('extending locks', 'extend', [...lists, this.#durable])).map(endOf)
    if (!ends.some(({ held }) => held)) await this.#refuseHidden()
    return ends
  }

  async #release(calls: readonly Release[]): Promise<LockEnd[]> {
    const ends = (await this.#prepared('releasing locks', 'release', [...listsOf(calls, ['key', 'id']), this.#durable])).map(endOf)
    if (!ends.some(({ held }) => held)) await this.#refuseHidden()
    return ends
  }

  /** Throws 'engine-refused' when row-level security may be the reason why a call found nothing. If this look fails, its answer stands. */
  async #refuseHidden(): Promise<void> {
    if (performance.now() < this.#trustedUntil) return
    const [rights] = await this.#query('checking its tables', this.#hiddenSql, []).catch(() => [])
    refuseRowSecurity('PostgreSQL', rights?.['hidden'])
    this.#trustedUntil = performance.now() + trustMs
  }

  async break(key: string, id = ''): Promise<number> {
    await this.#ready()
    this.#checkKey(key)
    const [row] = await this.#query('breaking a lock', this.#calls.break, [key, id, this.#timeoutMs])
    const broken = Number(row?.['broken'])
    if (broken === 0) await this.#refuseHidden()
    return broken
  }

  async list(max: number): Promise<LockStatus[]> {
    await this.#ready()
    const part: Part = { text: this.#calls.list, values: [String(max)], keep: false, rows: true }
    const rows = await this.#send('listing locks', (connection) => connection.read([part], 'call', this.#timeoutMs))
    if (rows.length === 0) await this.#refuseHidden()
    return rows.map((row) => ({
      key: String(row['key']),
      limit: Number(row['capacity']),
      lastToken: Number(row['token']),
      waiting: Number(row['waiting']),
      holders: row['holders'] as LockHolder[],
    }))
  }

  close(): Promise<void> {
    return this.#life.close(() => Promise.all([this.#callPool.close(), this.#listenPool.close()]))
  }

  #hear(payload: string): void {
    const [word, value, id] = payload.split(' ')
    if (id === undefined) return
    if (word === 'g') this.#events?.granted(id, Number(value))
    else if (word === 'b') this.#events?.broken(id)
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
    const [found] = await this.#query('looking for its tables', placeSql(sharedLocks, this.#schemas), [])
    const place = placeOf(sharedLocks, this.#schemas, found)
    const { schema } = place
    this.#calls = lockCalls(schema)
    this.#hiddenSql = hiddenSql(sharedLocks, schema)
    const [rights] = await this.#query('checking its tables', this.#hiddenSql, [])
    refuseRowSecurity('PostgreSQL', rights?.['hidden'])
    const readEncoding = async (connection: PostgresConnection): Promise<Result[]> => {
      this.#encoding = await encodingOf(connection, encodingTimeoutMs)
      return []
    }
    await this.#send('reading its encoding', readEncoding, encodingTimeoutMs)
    // Several statements in one text are one transaction.
    const script = (waitMs: number): string =>
      `set transaction isolation level read committed; set local lock_timeout = ${waitMs}; ${setUpSql(sharedLocks, this.#schemas, place)}`
    const [row] = await this.#query('looking for its functions', this.#calls.installed, [])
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
    const prune = (): Promise<unknown> => this.#query('pruning locks', this.#calls.prune, [this.#tokenMemoryMs, pruneRowsMax])
    this.#life.every(pruneEveryMs, 'idle', () => prune().catch(() => {}))
  }

  /** Without `values`, the text may have several statements. */
  #query(what: string, text: string, values?: readonly unknown[]): Promise<Record<string, unknown>[]> {
    return this.#send(what, async (connection) =>
      values === undefined
        ? connection.script(text, 'call', this.#timeoutMs)
        : [await connection.query(text, values, 'call', this.#timeoutMs)],
    )
  }

  /** Planned once for each connection: planning costs a fifth of a call. */
  #prepared(what: string, call: 'acquire' | 'extend' | 'release', values: readonly unknown[]): Promise<Record<string, unknown>[]> {
    const part: Part = { text: this.#calls[call], values: [...values, this.#timeoutMs].map(String), keep: true, rows: true }
    return this.#send(what, (connection) => connection.flight([part], 'call', this.#timeoutMs))
  }

  /**
   * The wait for a connection counts: a call that has run out of time is not sent when one comes free at last.
   * When `send` gives null, it is called again with another connection.
   */
  #send(
    what: string,
    send: (connection: PostgresConnection) => Promise<Result[] | null>,
    timeoutMs = this.#timeoutMs,
  ): Promise<Record<string, unknown>[]> {
    let isLate = false
    let taken: PostgresConnection | undefined
    const ask = async (): Promise<Record<string, unknown>[]> => {
      taken = await this.#callPool.take()
      try {
        const results = isLate ? [] : await send(taken)
        if (results !== null) return results.at(-1)?.rows ?? []
      } finally {
        taken.release()
      }
      return ask()
    }
    const giveUp = (): void => {
      isLate = true
      taken?.destroy()
    }
    return this.#within(what, ask(), giveUp, timeoutMs)
  }

  async #within<T>(what: string, work: Promise<T>, giveUp?: () => void, timeoutMs = this.#timeoutMs): Promise<T> {
    const timedOut = (): never => {
      giveUp?.()
      throw new HeadraceError('engine-timeout', `PostgreSQL did not answer within ${timeoutMs} ms while ${what}.`)
    }
    try {
      return await within(work, timeoutMs, timedOut)
    } catch (error) {
      throw asErrorOfLocks(error as HeadraceError)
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
function listsOf<Call>(calls: readonly Call[], names: readonly (keyof Call)[]): string[] {
  return names.map((name) => `{${calls.map((call) => `"${String(call[name]).replace(/["\\]/g, '\\$&')}"`).join(',')}}`)
}

function answerOf(row: Record<string, unknown>): LockAnswer {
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

function endOf(row: Record<string, unknown>): LockEnd {
  return { held: row['held'] === true, tokenBefore: row['token_before'] === null ? null : Number(row['token_before']) }
}

/** The users of a lock send no SQL: they hear the codes that its other engines have. */
const engineCodes: Partial<Record<ErrorCode, ErrorCode>> = {
  'sql-busy': 'engine-timeout',
  'sql-conflict': 'engine-unavailable',
  'disk-full': 'engine-unavailable',
  'sql-failed': 'engine-failed',
}

function asErrorOfLocks(error: HeadraceError): HeadraceError {
  const { code, message, details = {}, cause } = error
  const as = (other: ErrorCode, said: string): HeadraceError => new HeadraceError(other, said, { details, cause })
  if (details['sqlState'] === stepsRefused) return error
  if (code === 'tables-missing' || code === 'tables-outdated')
    return as(
      'engine-failed',
      `PostgreSQL lacks the lock tables: ${errorMessage(cause)}. Run postgresLocksSql() in a migration. If the tables were moved, restart this program.`,
    )
  if (details['sqlState'] === '42501' && refusedByPolicy(cause) === null)
    return as(code, `${message} Or run postgresLocksSql() as the owner.`)
  const other = engineCodes[code]
  return other === undefined ? error : as(other, message)
}
