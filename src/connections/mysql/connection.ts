/**
 * A MySQL connection while it is checked out of its pool. It runs one statement at a time, each with a timeout, and is
 * marked as lost as soon as it fails.
 *
 * If a statement times out or its signal is aborted, the statement is stopped with KILL QUERY from another connection.
 * If that fails, the connection is closed. A connection in an unknown state never returns to its pool. It is closed
 * instead, which rolls back its open transaction unless the transaction is prepared.
 */
import type { PoolConnection } from 'mysql2/promise'
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { transientReadOnlyError } from '../read-only-server.ts'
import { coreOf, destroyConnection } from './driver.ts'
import { errno, errnoOf, type ErrorContext, isLost, isReadOnly, mysqlError } from './errors.ts'
import { type execute, query, type Result, reportedSettings, rowsOf } from './results.ts'

/** How long an interrupted statement may take to stop before its connection is closed. */
const interruptGraceMs = 1_000
/**
 * The bytes of a packet that are reserved for the protocol command, for the separator after XA START, and for a comment
 * that tracing adds to the statement. The server closes a connection that exceeds its limit.
 */
const reservedPacketBytes = 512

export const utcZone = '+00:00'

export interface RunOptions {
  readonly timeoutMs: number
  readonly signal?: AbortSignal | undefined
  /** The statement without its values, for use in error messages. */
  readonly shape?: string
  /** True if the statement reads or writes Headrace's own tables. */
  readonly own?: boolean
  /** If true, the statement runs in the session's original time zone, and not in UTC. */
  readonly inOriginalZone?: boolean
  /** Turns MySQL's optimizer trace on or off first. In that trace, a read of information_schema looks like a hidden program. */
  readonly isTraced?: boolean
  /** The function that sends the text and reads the result. Default: `query` in `results.ts`. */
  readonly send?: typeof execute
  /**
   * If false, a timeout closes the connection instead of sending KILL QUERY. This is for commits, because an
   * interrupted commit could report an ambiguous result.
   */
  readonly interruptible?: boolean
  /** Called just before the statement is sent. Throws if the object that issued the statement has been closed in the meantime. */
  checkOpen?(): void
}

/** The state of a connection that persists from one checkout to the next. */
export interface ConnectionState {
  /** The session's idle timeout on the server. Null until Headrace has applied its session settings. */
  idleS: number | null
  /** The session's idle timeout inside a transaction. Null if the server's default applies. */
  branchIdleS: number | null
  /** The session's original SQL mode, which determines how the app's statements are meant to be interpreted. */
  sqlMode: ReadonlySet<string>
  /** The session's time zone before Headrace changed it. */
  originalZone: string
  /** The session's current time zone. Null while it is unknown. */
  zone: string | null
  /** The session's `max_allowed_packet`. The server sets this limit at login, and it cannot change afterwards. */
  packetBytesMax: number
  safeUpdates: boolean
  readOnly: boolean
  /** The session's access mode before Headrace changed it. Null until the first change. */
  originalAccessMode: 'read only' | 'read write' | null
  lockWaitS: number | null
  /** The deployment that this session works for. Other sessions can look it up, because the session holds a named lock. */
  owner: string | null
  /** A lock that only this session holds, and that identifies it across all servers. Null if the server has no named locks. */
  sessionLockName: string | null
  /** The `performance.now()` time until which the connection assumes that no switchover has replaced its server. */
  trustedUntil: number
  /** Null while it is unknown whether the optimizer trace is on. */
  isTraced: boolean | null
  readonly expectedSettings: Map<string, string>
  /** The settings for which the server has reported another value than the expected one. */
  readonly changedSettings: Set<string>
}

export interface ConnectionHost {
  readonly context: ErrorContext
  /** Sends KILL QUERY on another connection. Rejects if that fails. */
  killQuery(connection: Connection): Promise<void>
  release(connection: Connection, isReusable: boolean): void
}

export class Connection {
  /** An XA START or START TRANSACTION that is sent with the next statement, if the pool allows multiple statements per call. */
  pendingBegin: string | null = null
  /** Statements that follow `pendingBegin`. They precede every call until `check` has accepted their results, and fail it otherwise. */
  pendingFence: { readonly statements: readonly string[]; check(results: readonly Result[]): void } | null = null
  readonly client: PoolConnection
  readonly state: ConnectionState
  readonly #host: ConnectionHost
  #interrupt: ((code: 'engine-timeout' | 'wait-aborted' | 'transaction-closed') => void) | null = null
  /** Closes the socket and rejects the statement in flight, without waiting for its response. */
  #abandonStatement: ((error: HeadraceError) => void) | null = null
  /** The `pendingBegin` of a call that failed. It is unknown whether the transaction has begun. */
  #unconfirmedBegin: string | null = null
  #lost = false
  #tainted = false
  #isReleased = false

  constructor(client: PoolConnection, state: ConnectionState, host: ConnectionHost) {
    this.client = client
    this.state = state
    this.#host = host
  }

  get id(): number {
    return this.client.threadId
  }

  get lost(): boolean {
    return this.#lost
  }

  get foundRows(): boolean {
    return (coreOf(this.client).config.clientFlags & 2) !== 0
  }

  interrupt(): void {
    this.#interrupt?.('transaction-closed')
  }

  /** A UTF-16 code unit needs at most three bytes in UTF-8, so the exact size of most texts does not have to be computed. */
  fits(text: string): boolean {
    const pendingBytes = (this.pendingBegin?.length ?? 0) + (this.pendingFence?.statements.join('; ').length ?? 0)
    const bytesMax = this.state.packetBytesMax - reservedPacketBytes - pendingBytes
    return text.length * 3 <= bytesMax || Buffer.byteLength(text) <= bytesMax
  }

  /** Throws a `HeadraceError` on failure. If the text is empty, only the pending statements are sent. */
  async run(text: string, options: RunOptions): Promise<Result[]> {
    const context: ErrorContext = {
      ...this.#host.context,
      ...(options.shape === undefined ? {} : { statement: options.shape }),
      own: options.own === true,
    }
    // After its release, the connection may already be in use by another caller.
    if (this.#lost || this.#isReleased)
      throw new HeadraceError('engine-unavailable', `The connection to MySQL '${context.name}' at ${context.address} is lost.`)
    options.checkOpen?.()
    if (options.signal?.aborted === true) throw interruptedError('wait-aborted', context, options)
    // Do not send an oversized statement. The server would close the connection, which would look like an outage.
    if (!this.fits(text)) {
      // Do not reuse this connection. If an operator raises `max_allowed_packet`, only new connections get the new limit.
      this.#tainted = true
      throw tooLargeError(this.state.packetBytesMax, context)
    }
    const { pendingBegin } = this
    this.pendingBegin = null
    try {
      const zone = options.inOriginalZone === true ? this.state.originalZone : utcZone
      if (zone !== this.state.zone) await this.#changeZone(zone, options, context)
      if (options.isTraced !== undefined && options.isTraced !== this.state.isTraced) await this.#switchTrace(options, context)
      if (this.#unconfirmedBegin !== null) await this.#confirmBegin(this.#unconfirmedBegin, options, context)
      const pending = [...(pendingBegin === null ? [] : [pendingBegin]), ...(this.pendingFence?.statements ?? [])]
      if (pending.length === 0) return text === '' ? [] : await this.#runWithTimeout(text, options, context)
      const results = await this.#runWithTimeout([...pending, ...(text === '' ? [] : [text])].join('; '), options, context)
      this.pendingFence?.check(results.slice(0, pending.length))
      this.pendingFence = null
      return results.slice(pending.length)
    } catch (error) {
      this.#unconfirmedBegin ??= pendingBegin
      if (!HeadraceError.is(error) && isLost(error)) this.#lost = true
      // In a session that is deliberately read-only, as for queries, a refused write is a permanent error.
      if (!isReadOnly(error) || this.state.readOnly) throw mysqlError(error, context)
      // After a failover the address may point to another server, and only a new connection reaches that server.
      this.#tainted = true
      throw transientReadOnlyError(mysqlError(error, context))
    }
  }

  async #changeZone(zone: string, { send: _, ...options }: RunOptions, context: ErrorContext): Promise<void> {
    this.state.zone = null
    await this.#runWithTimeout(`set session time_zone = ${this.client.escape(zone)}`, options, context)
    this.state.zone = zone
    options.checkOpen?.()
  }

  async #switchTrace({ send: _, ...options }: RunOptions, context: ErrorContext): Promise<void> {
    const isTraced = options.isTraced === true
    this.state.isTraced = null
    await this.#runWithTimeout(`set optimizer_trace = 'enabled=${isTraced ? 'on' : 'off'}'`, options, context)
    this.state.isTraced = isTraced
    options.checkOpen?.()
  }

  /** If the server is read-only, the connection will not return to its pool. */
  async acceptsWrites(timeoutMs: number): Promise<boolean> {
    const text = 'select @@global.read_only or @@global.innodb_read_only as read_only'
    const acceptsWrites = Number(rowsOf((await this.run(text, { timeoutMs, interruptible: false }))[0])[0]?.['read_only']) === 0
    this.#tainted ||= !acceptsWrites
    return acceptsWrites
  }

  /**
   * Ensures that the XA transaction has started after a failed call. The server does not report which statement of a
   * call failed. If it was XA START, the next statement would run in autocommit mode. So XA START is sent again, and
   * fails either because the transaction has already started or for the same reason as before. START TRANSACTION simply
   * begins anew.
   */
  async #confirmBegin(begin: string, options: RunOptions, context: ErrorContext): Promise<void> {
    await this.#runWithTimeout(begin, options, context).catch((error: unknown) => {
      if (errnoOf(error) !== errno.begunAlready) throw error
    })
    this.#unconfirmedBegin = null
    options.checkOpen?.()
  }

  #runWithTimeout(text: string, options: RunOptions, context: ErrorContext): Promise<Result[]> {
    return new Promise((resolve, reject) => {
      let interruption: HeadraceError | null = null
      const cancelTimeout = ioTimeout(options.timeoutMs, () => interrupt('engine-timeout'))
      const onAbort = (): void => interrupt('wait-aborted')
      options.signal?.addEventListener('abort', onAbort, { once: true })
      const end = (): void => {
        cancelTimeout()
        options.signal?.removeEventListener('abort', onAbort)
        this.#interrupt = null
        this.#abandonStatement = null
      }
      const abandon = (error: HeadraceError): void => {
        end()
        this.#lost = true
        destroyConnection(coreOf(this.client))
        reject(error)
      }
      const interrupt = (code: 'engine-timeout' | 'wait-aborted' | 'transaction-closed'): void => {
        if (interruption !== null) return
        const error = interruptedError(code, context, options)
        interruption = error
        this.#tainted = true
        if (options.interruptible === false) abandon(error)
        else detach(kill(error))
      }
      const kill = async (error: HeadraceError): Promise<void> => {
        // The statement may finish first. Wait for the KILL anyway, because it could otherwise interrupt the next statement.
        const ends = await withTimeout(Promise.allSettled([this.#host.killQuery(this), running]), interruptGraceMs)
        if (this.#lost) return
        if (ends === timedOut || ends[0].status === 'rejected') return abandon(error)
        end()
        reject(error)
      }
      this.#interrupt = interrupt
      this.#abandonStatement = abandon
      const running = (options.send ?? query)(coreOf(this.client), text)
      running.then(
        (results) => {
          if (interruption !== null) return
          end()
          this.recordSettings(results, text)
          resolve(results)
        },
        (error: unknown) => {
          if (interruption !== null) return
          end()
          reject(error as Error)
        },
      )
    })
  }

  /** The server also reports a setting that it has restored itself, as after NOWAIT or the hint SET_VAR. */
  recordSettings(results: readonly Result[], text = ''): void {
    const { expectedSettings, changedSettings } = this.state
    for (const [name, value] of reportedSettings(results)) {
      if (isOwnSetting(name, text)) expectedSettings.set(name, value)
      else if (expectedSettings.get(name) !== value) changedSettings.add(name)
    }
  }

  /** Returns the connection to its pool if it is in a clean state, and closes it otherwise. */
  release(): void {
    if (this.#isReleased) return
    this.#isReleased = true
    this.#host.release(this, !this.#lost && !this.#tainted)
  }

  destroy(): void {
    this.#lost = true
    const { name, address } = this.#host.context
    this.#abandonStatement?.(new HeadraceError('engine-unavailable', `The connection to MySQL '${name}' at ${address} was closed.`))
    this.release()
  }
}

/** An app cannot send SET. The servers also report the ids of statements and commits as settings. */
function isOwnSetting(name: string, text: string): boolean {
  const named = /^(?:tx|transaction)_(?:isolation|read_only)$/.test(name) ? 'session transaction isolation' : `session ${name} =`
  return /^(?:statement_id|last_gtid|optimizer_trace.*)$/.test(name) || (text.startsWith('set ') && text.includes(named))
}

/** Runs the statements in one call if the pool allows multiple statements, and otherwise one by one. */
export async function runAll(
  connection: Connection,
  statements: readonly string[],
  multiStatements: boolean,
  options: RunOptions,
): Promise<Result[]> {
  if (multiStatements) return connection.run(statements.join('; '), { shape: statements.join('; '), ...options })
  const results: Result[] = []
  for (const text of statements) results.push(...(await connection.run(text, { shape: text, ...options })))
  return results
}

function tooLargeError(packetBytesMax: number, { name, statement }: ErrorContext): HeadraceError {
  const where = statement === undefined ? '' : ` In ${JSON.stringify(statement.slice(0, 200))}.`
  return new HeadraceError(
    'sql-failed',
    `A statement for MySQL '${name}' is larger than its max_allowed_packet of ${packetBytesMax} bytes. Raise max_allowed_packet, or store large values elsewhere.${where}`,
  )
}

function interruptedError(
  code: 'engine-timeout' | 'wait-aborted' | 'transaction-closed',
  context: ErrorContext,
  options: RunOptions,
): HeadraceError {
  const statement = options.shape === undefined ? '' : `: ${options.shape.slice(0, 200)}`
  switch (code) {
    case 'engine-timeout':
      return new HeadraceError(
        code,
        `MySQL '${context.name}' at ${context.address} did not finish a statement within ${options.timeoutMs} ms${statement}. Raise statementTimeoutMs of the app or the coordinator (for a query: of mysql()), or move slow work to perform.`,
      )
    case 'wait-aborted':
      return new HeadraceError(code, `The caller aborted a statement on MySQL '${context.name}'${statement}`)
    case 'transaction-closed':
      return new HeadraceError(code, `The transaction of MySQL '${context.name}' ended while a statement was running${statement}`)
  }
}
