/**
 * Locks on PostgreSQL. The protocol is in `sql.ts`, the pushes in `session.ts`.
 *
 * A lock is on disk before it is granted, so it outlives a crash of the server.
 * The engine needs sessions of its own: not through a pooler in transaction mode, which
 * gives neither LISTEN nor session locks.
 */
import { createHash } from 'node:crypto'
import type { EventEmitter } from 'node:events'
import type { Socket } from 'node:net'
import { Client, Pool } from 'pg'
import { connectionLost } from '../../connections/postgres-errors.ts'
import { hearClient, hearClients } from '../../connections/postgres-pool.ts'
import { postgresSettings } from '../../connections/postgres-url.ts'
import { tlsFailure } from '../../connections/tls.ts'
import { checkNames, checkWhole } from '../../std/bounds.ts'
import { HeadraceError } from '../../std/errors.ts'
import type { LockAnswer, LockEnd, LockEngine, LockEvents, LockHolder, LockRequest, LockStatus } from '../contract.ts'
import { clientName } from '../../std/client-name.ts'
import { detach } from '../../std/detach.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { errorMessage, textFieldOf } from '../../std/thrown.ts'
import { type GiveBack, within } from '../../std/within.ts'
import { Batch, byHolder, byKey } from './batch.ts'
import { type OpenSession, type PostgresClient, PostgresLockSession } from './session.ts'
import { lockCalls, postgresLocksSql } from './sql.ts'

interface PostgresQuery {
  readonly name?: string
  readonly text: string
  readonly values?: readonly unknown[]
}

/** The part of a `pg` pool that is used here. */
export interface PostgresPool {
  query(query: PostgresQuery): Promise<{ readonly rows: Record<string, unknown>[] }>
  connect(): Promise<PostgresClient & { release(destroy?: boolean): void }>
}

export interface PostgresLocksOptions {
  /** `postgres://user:password@host:port/database`. */
  readonly url?: string | undefined
  /** A pool of your own instead (`pg`); one of its connections is kept from the first wait until `close()`. It is not closed here. */
  readonly pool?: PostgresPool
  /** Where tables and functions live: a plain name. Default: 'public'. */
  readonly schema?: string
  /** Creates what is missing at the first call. Default: true. Otherwise run `postgresLocksSql()` in a migration. */
  readonly setUp?: boolean
  /** Longest time for one call, in milliseconds. Default: 2000. */
  readonly timeoutMs?: number
  /** Connections for calls. Default: 4. Not with a pool of your own. */
  readonly connectionsMax?: number
  /** How many may wait for one key. Default: 10000. */
  readonly waitersMax?: number
  /** Waits for the disk before a lock is granted. Default: true. With false a crash of the server can forget the last locks, as Redis does; tokens grow all the same. */
  readonly durable?: boolean
  /** How long the row of an idle key is kept, in milliseconds. Default: one day. */
  readonly tokenMemoryMs?: number
}

const optionNames = ['url', 'pool', 'schema', 'setUp', 'timeoutMs', 'connectionsMax', 'waitersMax', 'durable', 'tokenMemoryMs']
const pruneEveryMs = 600_000
const pruneRowsMax = 10_000
/** How long a renewal of the functions waits for a lock, in milliseconds: whoever holds it is renewing them. */
const renewalWaitMs = 100
/** Two clients that set up at once wait for each other under this number. */
const setUpLock = '4712061871090715'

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
  readonly #pool: PostgresPool
  readonly #ownPool: Pool | null
  readonly #session: PostgresLockSession
  readonly #calls: ReturnType<typeof lockCalls>
  readonly #takings = new Batch<Taking, LockAnswer>(byKey, (calls) => this.#take(calls))
  readonly #extensions = new Batch<Extension, LockEnd>(byHolder, (calls) => this.#extend(calls))
  readonly #releases = new Batch<Release, LockEnd>(byHolder, (calls) => this.#release(calls))
  readonly #schema: string
  /** In the names of prepared statements, which have room for 63 characters. */
  readonly #schemaDigest: string
  readonly #timeoutMs: number
  readonly #waitersMax: number
  readonly #durable: boolean
  readonly #tokenMemoryMs: number
  readonly #setsUp: boolean
  #setUp: Promise<void> | null = null

  constructor(options: PostgresLocksOptions) {
    checkNames('postgresLocks', options, optionNames)
    const {
      url,
      pool,
      schema = 'public',
      setUp = true,
      timeoutMs = 2_000,
      connectionsMax = 4,
      waitersMax = 10_000,
      durable = true,
      tokenMemoryMs = 86_400_000,
    } = options
    if ((url === undefined) === (pool === undefined))
      throw new HeadraceError('option-invalid', 'Give the url of PostgreSQL or a pool of your own: one of them.')
    if (!/^[a-z_][a-z0-9_]{0,62}$/.test(schema))
      throw new HeadraceError('option-invalid', 'schema must be a plain name: lower-case letters, digits and underscores.')
    checkWhole('timeoutMs', timeoutMs, 10, 60_000)
    checkWhole('connectionsMax', connectionsMax, 1, 1_000)
    checkWhole('waitersMax', waitersMax, 1, 1_000_000)
    checkWhole('tokenMemoryMs', tokenMemoryMs, 1_000, 30 * 86_400_000)
    this.#schema = schema
    this.#schemaDigest = createHash('sha256').update(schema).digest('hex').slice(0, 16)
    this.#calls = lockCalls(schema)
    this.#timeoutMs = timeoutMs
    this.#waitersMax = waitersMax
    this.#durable = durable
    this.#tokenMemoryMs = tokenMemoryMs
    this.#setsUp = setUp
    const config = {
      ...(url === undefined ? {} : postgresSettings('postgresLocks', url)()),
      application_name: `headrace-lock:${this.client.slice(this.client.lastIndexOf(':') + 1)}`,
      connectionTimeoutMillis: timeoutMs,
      keepAlive: true,
    }
    this.#ownPool = pool === undefined ? new Pool({ ...config, max: connectionsMax, idleTimeoutMillis: 60_000 }) : null
    // A connection that idles in the pool may break; the next call tells.
    this.#ownPool?.on('error', () => {})
    this.#ownPool?.on('connect', (client) => this.#letGoAtClose(client as Client))
    this.#pool = pool ?? (this.#ownPool as unknown as PostgresPool)
    hearClients(this.#pool)
    const openSession = async (): Promise<OpenSession> => {
      if (pool !== undefined) {
        const client = await this.#within('connecting', pool.connect(), (late) => late.release())
        return { client, end: () => client.release(true) }
      }
      const client = new Client(config)
      const end = (): void => detach(client.end().catch(() => {}))
      client.on('error', () => {})
      await this.#within('connecting', client.connect(), end)
      this.#letGoAtClose(client)
      return { client: client as unknown as PostgresClient, end }
    }
    this.#session = new PostgresLockSession(this.#life, openSession, (what, work) => this.#within(what, work))
  }

  listen(events: LockEvents): void {
    this.#session.listen(events)
  }

  async acquire(request: LockRequest): Promise<LockAnswer> {
    await this.#ready()
    const session = request.waitMs > 0 ? await this.#within('listening for locks', this.#session.ready()) : '0'
    return this.#takings.add({ ...request, session })
  }

  async extend(key: string, id: string, token: number, ttlMs: number): Promise<LockEnd> {
    await this.#ready()
    return this.#extensions.add({ key, id, token, ttlMs })
  }

  async release(key: string, id: string): Promise<LockEnd> {
    await this.#ready()
    return this.#releases.add({ key, id })
  }

  async #take(calls: readonly Taking[]): Promise<LockAnswer[]> {
    const names = ['key', 'id', 'session', 'permits', 'limit', 'ttlMs', 'waitMs', 'tokenFloor'] as const
    const rows = await this.#prepared('taking locks', 'acquire', [...listsOf(calls, names), this.#waitersMax, this.#durable])
    return rows.map(answerOf)
  }

  async #extend(calls: readonly Extension[]): Promise<LockEnd[]> {
    const lists = listsOf(calls, ['key', 'id', 'token', 'ttlMs'])
    return (await this.#prepared('extending locks', 'extend', [...lists, this.#durable])).map(endOf)
  }

  async #release(calls: readonly Release[]): Promise<LockEnd[]> {
    return (await this.#prepared('releasing locks', 'release', [...listsOf(calls, ['key', 'id']), this.#durable])).map(endOf)
  }

  async break(key: string, id = ''): Promise<number> {
    await this.#ready()
    const [row] = await this.#query('breaking a lock', this.#calls.break, [key, id, this.#timeoutMs])
    return Number(row?.['broken'])
  }

  async list(max: number): Promise<LockStatus[]> {
    await this.#ready()
    const rows = await this.#query('listing locks', this.#calls.list, [max])
    return rows.map((row) => ({
      key: String(row['key']),
      limit: Number(row['capacity']),
      lastToken: Number(row['token']),
      waiting: Number(row['waiting']),
      holders: row['holders'] as LockHolder[],
    }))
  }

  close(): Promise<void> {
    return this.#life.close(() => this.#ownPool?.end().catch(() => {}))
  }

  /** A connection ends when the server says so, and a silent server would keep the process alive. */
  #letGoAtClose(client: Client): void {
    const forget = this.#life.atClose(() => (client.connection.stream as Socket).unref())
    client.once('end', forget)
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
    // Several statements in one text are one transaction.
    const script = (waitMs: number): string =>
      `set local lock_timeout = ${waitMs}; select pg_advisory_xact_lock(${setUpLock}); ${postgresLocksSql(this.#schema)}`
    const [row] = await this.#query('looking for its functions', this.#calls.installed, [])
    if (row?.['installed'] !== true) {
      if (!this.#setsUp)
        throw new HeadraceError(
          'engine-refused',
          `PostgreSQL has no functions for locks in the schema ${this.#schema}: run postgresLocksSql('${this.#schema}') in a migration, or leave setUp on.`,
        )
      await this.#query('creating its tables', script(this.#timeoutMs))
    } else if (row['outdated'] === true && this.#setsUp) {
      // The first functions work, but may grant a lock to a waiter that is gone. Only their owner can replace them.
      await this.#query('renewing its functions', script(Math.min(renewalWaitMs, this.#timeoutMs))).catch(() => {})
    }
    const prune = (): Promise<unknown> => this.#query('pruning locks', this.#calls.prune, [this.#tokenMemoryMs, pruneRowsMax])
    this.#life.every(pruneEveryMs, 'idle', () => prune().catch(() => {}))
  }

  #query(what: string, text: string, values?: readonly unknown[]): Promise<Record<string, unknown>[]> {
    return this.#send(what, values === undefined ? { text } : { text, values })
  }

  /** Planned once for each connection: planning costs a fifth of a call. */
  #prepared(what: string, call: 'acquire' | 'extend' | 'release', values: readonly unknown[]): Promise<Record<string, unknown>[]> {
    return this.#send(what, {
      name: `headrace_${call}_${this.#schemaDigest}`,
      text: this.#calls[call],
      values: [...values, this.#timeoutMs],
    })
  }

  /**
   * A call that has run out of time is not sent when a connection comes free at last.
   * A connection that does not answer in time is closed, so that later calls get another one.
   */
  async #send(what: string, query: PostgresQuery): Promise<Record<string, unknown>[]> {
    this.#life.check()
    let isLate = false
    let release = (_failed: boolean): void => {}
    const ask = async (): Promise<Record<string, unknown>[]> => {
      const client = await this.#pool.connect()
      if (isLate) {
        client.release()
        return []
      }
      hearClient(client as unknown as EventEmitter)
      release = (failed) => client.release(failed)
      return (await client.query(query)).rows
    }
    const rows = await this.#within(what, ask()).catch((error: unknown) => {
      isLate = true
      release(true)
      throw error
    })
    release(false)
    return rows
  }

  /** Bounds a call, and gives its error a code of ours; the client's own error is not passed on. */
  async #within<T>(what: string, work: Promise<T>, giveBack?: GiveBack<T>): Promise<T> {
    const timedOut = (): never => {
      throw new HeadraceError('engine-timeout', `PostgreSQL did not answer ${what} within ${this.#timeoutMs} ms.`)
    }
    try {
      return await within(work, this.#timeoutMs, timedOut, giveBack)
    } catch (error) {
      throw explained(what, error)
    }
  }
}

/** For each name the list of what the calls have under it. */
function listsOf<Call>(calls: readonly Call[], names: readonly (keyof Call)[]): unknown[][] {
  return names.map((name) => calls.map((call) => call[name]))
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

function explained(what: string, error: unknown): HeadraceError {
  if (error instanceof HeadraceError) return error
  const code = textFieldOf(error, 'code')
  const said = errorMessage(error, 200).split('\n')[0] ?? ''
  const failure = connectionLost(error) ? tlsFailure('PostgreSQL', said) : null
  if (failure !== null) return failure
  if (code === '28000' && said.endsWith('no encryption'))
    return new HeadraceError('engine-refused', `PostgreSQL refuses the connection: ${said}. Encrypt it, by sslmode=verify-full in its url.`)
  if (code.startsWith('28'))
    return new HeadraceError('engine-refused', `PostgreSQL refused the user or password while ${what}. Correct them in its url.`)
  if (code === '3D000') return new HeadraceError('engine-refused', `PostgreSQL: ${said}. Correct the database in its url.`)
  if (code === '42501')
    return new HeadraceError(
      'engine-refused',
      `PostgreSQL does not allow ${what}: ${said}. Give the user the rights, or run postgresLocksSql() as the owner.`,
    )
  if (code === '25006')
    return new HeadraceError('engine-refused', `PostgreSQL is read-only here: ${what} needs the primary. Correct its url.`)
  if (code === '57014' || code === '55P03' || said === 'Query read timeout')
    return new HeadraceError('engine-timeout', `PostgreSQL did not answer ${what} in time.`)
  // Classes: connection, resources, operator intervention; then serialization and deadlock.
  if (/^(08|53|57P|40)/.test(code) || code.startsWith('E') || code === '')
    return new HeadraceError('engine-unavailable', `PostgreSQL cannot be reached for ${what}: ${said}.`)
  return new HeadraceError('engine-failed', `PostgreSQL answered ${what} with an error: ${said}.`)
}
