/**
 * One connection while somebody has it: one statement at a time, each within a
 * bound, and known for lost as soon as it is.
 *
 * A statement that runs out of time, or whose signal is given, is ended by KILL
 * QUERY from another connection. If that does not come through, the connection
 * is closed. A connection whose state is not known is never given back to its
 * pool: it is closed, which ends what was open on it (but for what is prepared).
 */
import type { PoolConnection } from 'mysql2/promise'
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { transientReadOnlyError } from '../read-only-server.ts'
import { coreOf, destroyConnection } from './driver.ts'
import { errno, errnoOf, type ErrorContext, isLost, isReadOnly, mysqlError } from './errors.ts'
import { execute, query, type Result, rowsOf } from './results.ts'

/** How long an interrupted statement may take to end before its connection is closed, in milliseconds. */
const interruptGraceMs = 1_000
/** Room in a packet for the command, and for the separator behind XA START. */
const packetHeadBytes = 8

export interface RunOptions {
  readonly timeoutMs: number
  readonly signal?: AbortSignal | undefined
  /** For messages: the statement without its values. */
  readonly shape?: string
  /** It reads or writes Headrace's own tables. */
  readonly own?: boolean
  /** It is one statement, sent by `execute` of `results.ts`. Nothing can go ahead of it. */
  readonly prepared?: boolean
  /** False: out of time it is not ended but given up, and the connection closed: for commits, which must not be half told. */
  readonly interruptible?: boolean
  /** Asked right before it is sent: throws when whoever asks for it has ended meanwhile. */
  checkOpen?(): void
}

/** What stays the same from one holder of a connection to the next. */
export interface ConnectionState {
  /** How long the server lets the session idle, in seconds; null until its settings are pinned. */
  idleS: number | null
  /** Its idle limit inside a transaction, in seconds; null: that of the server. */
  branchIdleS: number | null
  /** The SQL mode that the session came with, by which statements of the app are meant. */
  sqlMode: ReadonlySet<string>
  /** The session's `max_allowed_packet`, which the server fixes at the login. */
  packetBytesMax: number
  readOnly: boolean
  lockWaitS: number | null
  /** The deployment whose session it is, as others can find out. */
  owner: string | null
  /** The name of a lock that this session alone has, on any server; null where there are no such locks. */
  sessionLockName: string | null
  /** Until when, by `performance.now()`, its server counts as the one that its address leads to. */
  trustedUntil: number
}

export interface ConnectionHost {
  readonly context: ErrorContext
  /** Ends the statement of a connection, from another one; rejects when it cannot. */
  killQuery(connection: Connection): Promise<void>
  release(connection: Connection, isReusable: boolean): void
}

export class Connection {
  /** XA START, to go ahead of the next statement, in the same call; for pools that take several. */
  pendingXaStart: string | null = null
  readonly client: PoolConnection
  readonly state: ConnectionState
  readonly #host: ConnectionHost
  #interrupt: ((code: 'engine-timeout' | 'wait-aborted' | 'transaction-closed') => void) | null = null
  /** Lets go of the statement under way: nobody will hear its answer. */
  #abandonStatement: ((error: HeadraceError) => void) | null = null
  /** XA START that went ahead of a statement in a call that failed. */
  #unconfirmedXaStart: string | null = null
  #lost = false
  #tainted = false
  #isReleased = false

  constructor(client: PoolConnection, state: ConnectionState, host: ConnectionHost) {
    this.client = client
    this.state = state
    this.#host = host
  }

  /** The number that the server knows it by. */
  get id(): number {
    return this.client.threadId
  }

  /** Nothing more can be asked of it. */
  get lost(): boolean {
    return this.#lost
  }

  get foundRows(): boolean {
    return (coreOf(this.client).config.clientFlags & 2) !== 0
  }

  /** Ends the statement under way, if there is one. */
  interrupt(): void {
    this.#interrupt?.('transaction-closed')
  }

  /** Whether the server takes this text in one call. A character has at most three bytes, so most texts need not be counted. */
  fits(text: string): boolean {
    const bytesMax = this.state.packetBytesMax - packetHeadBytes - (this.pendingXaStart?.length ?? 0)
    return text.length * 3 <= bytesMax || Buffer.byteLength(text) <= bytesMax
  }

  /** Runs statements; throws errors of the table. An empty text sends what goes ahead, and nothing more. */
  async run(text: string, options: RunOptions): Promise<Result[]> {
    const context: ErrorContext = {
      ...this.#host.context,
      ...(options.shape === undefined ? {} : { statement: options.shape }),
      own: options.own === true,
    }
    // Once it is given back, others may have it.
    if (this.#lost || this.#isReleased)
      throw new HeadraceError('engine-unavailable', `The connection to MySQL '${context.name}' at ${context.address} is lost.`)
    options.checkOpen?.()
    if (options.signal?.aborted === true) throw interruptedError('wait-aborted', context, options)
    // The server would close the connection, which looks like an outage.
    if (!this.fits(text)) {
      // Only a new connection gets a limit that has been raised.
      this.#tainted = true
      throw tooLargeError(this.state.packetBytesMax, context)
    }
    const { pendingXaStart } = this
    this.pendingXaStart = null
    try {
      if (this.#unconfirmedXaStart !== null) await this.#confirmXaStart(this.#unconfirmedXaStart, options, context)
      if (pendingXaStart === null) return text === '' ? [] : await this.#runWithTimeout(text, options, context)
      return (await this.#runWithTimeout(text === '' ? pendingXaStart : `${pendingXaStart}; ${text}`, options, context)).slice(1)
    } catch (error) {
      this.#unconfirmedXaStart ??= pendingXaStart
      if (!HeadraceError.is(error) && isLost(error)) this.#lost = true
      // Where queries read, no write will ever pass.
      if (!isReadOnly(error) || this.state.readOnly) throw mysqlError(error, context)
      // After a failover the address may lead to another server, and only a new connection gets there.
      this.#tainted = true
      throw transientReadOnlyError(mysqlError(error, context))
    }
  }

  /** Asks the server. If it takes none, the connection does not go back to its pool. */
  async acceptsWrites(timeoutMs: number): Promise<boolean> {
    const text = 'select @@global.read_only or @@global.innodb_read_only as read_only'
    const acceptsWrites = Number(rowsOf((await this.run(text, { timeoutMs, interruptible: false }))[0])[0]?.['read_only']) === 0
    this.#tainted ||= !acceptsWrites
    return acceptsWrites
  }

  /**
   * The server does not say which statement of a call has failed. If it was XA
   * START, the next statement would commit by itself. So XA START is sent again:
   * it is refused as begun already, or again for the reason it was refused before.
   */
  async #confirmXaStart(xaStart: string, options: RunOptions, context: ErrorContext): Promise<void> {
    await this.#runWithTimeout(xaStart, options, context).catch((error: unknown) => {
      if (errnoOf(error) !== errno.begunAlready) throw error
    })
    this.#unconfirmedXaStart = null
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
        // The statement may end by itself meanwhile; the kill must have come through all the same, or it would hit the next one.
        const ends = await withTimeout(Promise.allSettled([this.#host.killQuery(this), running]), interruptGraceMs)
        if (this.#lost) return
        if (ends === timedOut || ends[0].status === 'rejected') return abandon(error)
        end()
        reject(error)
      }
      this.#interrupt = interrupt
      this.#abandonStatement = abandon
      const running = (options.prepared === true ? execute : query)(coreOf(this.client), text)
      running.then(
        (results) => {
          if (interruption !== null) return
          end()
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

  /** Gives the connection back: to its pool when nothing is open on it, else it is closed. */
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
        `MySQL '${context.name}' at ${context.address} did not finish a statement within ${options.timeoutMs} ms${statement}`,
      )
    case 'wait-aborted':
      return new HeadraceError(code, `The caller aborted a statement on MySQL '${context.name}'${statement}`)
    case 'transaction-closed':
      return new HeadraceError(code, `The transaction of MySQL '${context.name}' ended while a statement was running${statement}`)
  }
}
