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
import { answerLimit } from '../../std/async/io-timeout.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { late, within } from '../../std/async/timeout.ts'
import { readOnlyNow } from '../read-only-server.ts'
import { coreOf, cutOff } from './driver.ts'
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
  mustGoOn?(): void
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
  mark: string | null
  /** Until when, by `performance.now()`, its server counts as the one that its address leads to. */
  trustedUntil: number
}

export interface ConnectionHost {
  readonly context: ErrorContext
  /** Ends the statement of a connection, from another one; rejects when it cannot. */
  killQuery(connection: Connection): Promise<void>
  give(connection: Connection, whole: boolean): void
}

export class Connection {
  /** XA START, to go ahead of the next statement, in the same call; for pools that take several. */
  ahead: string | null = null
  readonly client: PoolConnection
  readonly state: ConnectionState
  readonly #host: ConnectionHost
  #interrupt: ((code: 'engine-timeout' | 'wait-aborted' | 'transaction-closed') => void) | null = null
  /** Lets go of the statement under way: nobody will hear its answer. */
  #drop: ((why: HeadraceError) => void) | null = null
  /** XA START that went ahead of a statement in a call that failed. */
  #doubtful: string | null = null
  #lost = false
  #tainted = false
  #given = false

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
    const bytesMax = this.state.packetBytesMax - packetHeadBytes - (this.ahead?.length ?? 0)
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
    if (this.#lost || this.#given)
      throw new HeadraceError('engine-unavailable', `The connection to MySQL '${context.name}' at ${context.address} is lost.`)
    options.mustGoOn?.()
    if (options.signal?.aborted === true) throw stopped('wait-aborted', context, options)
    // The server would close the connection, which looks like an outage.
    if (!this.fits(text)) {
      // Only a new connection gets a limit that has been raised.
      this.#tainted = true
      throw tooLarge(this.state.packetBytesMax, context)
    }
    const { ahead } = this
    this.ahead = null
    try {
      if (this.#doubtful !== null) await this.#confirm(this.#doubtful, options, context)
      if (ahead === null) return text === '' ? [] : await this.#bounded(text, options, context)
      return (await this.#bounded(text === '' ? ahead : `${ahead}; ${text}`, options, context)).slice(1)
    } catch (error) {
      this.#doubtful ??= ahead
      if (!HeadraceError.is(error) && isLost(error)) this.#lost = true
      // Where queries read, no write will ever pass.
      if (!isReadOnly(error) || this.state.readOnly) throw mysqlError(error, context)
      // After a failover the address may lead to another server, and only a new connection gets there.
      this.#tainted = true
      throw readOnlyNow(mysqlError(error, context))
    }
  }

  /** Asks the server. If it takes none, the connection does not go back to its pool. */
  async takesWrites(timeoutMs: number): Promise<boolean> {
    const text = 'select @@global.read_only or @@global.innodb_read_only as read_only'
    const takes = Number(rowsOf((await this.run(text, { timeoutMs, interruptible: false }))[0])[0]?.['read_only']) === 0
    this.#tainted ||= !takes
    return takes
  }

  /**
   * The server does not say which statement of a call has failed. If it was XA
   * START, the next statement would commit by itself. So XA START is sent again:
   * it is refused as begun already, or again for the reason it was refused before.
   */
  async #confirm(xaStart: string, options: RunOptions, context: ErrorContext): Promise<void> {
    await this.#bounded(xaStart, options, context).catch((error: unknown) => {
      if (errnoOf(error) !== errno.begunAlready) throw error
    })
    this.#doubtful = null
    options.mustGoOn?.()
  }

  #bounded(text: string, options: RunOptions, context: ErrorContext): Promise<Result[]> {
    return new Promise((resolve, reject) => {
      let why: HeadraceError | null = null
      const endLimit = answerLimit(options.timeoutMs, () => interrupt('engine-timeout'))
      const onAbort = (): void => interrupt('wait-aborted')
      options.signal?.addEventListener('abort', onAbort, { once: true })
      const end = (): void => {
        endLimit()
        options.signal?.removeEventListener('abort', onAbort)
        this.#interrupt = null
        this.#drop = null
      }
      const giveUp = (error: HeadraceError): void => {
        end()
        this.#lost = true
        cutOff(coreOf(this.client))
        reject(error)
      }
      const interrupt = (code: 'engine-timeout' | 'wait-aborted' | 'transaction-closed'): void => {
        if (why !== null) return
        const error = stopped(code, context, options)
        why = error
        this.#tainted = true
        if (options.interruptible === false) giveUp(error)
        else detach(kill(error))
      }
      const kill = async (error: HeadraceError): Promise<void> => {
        // The statement may end by itself meanwhile; the kill must have come through all the same, or it would hit the next one.
        const ends = await within(Promise.allSettled([this.#host.killQuery(this), running]), interruptGraceMs)
        if (this.#lost) return
        if (ends === late || ends[0].status === 'rejected') return giveUp(error)
        end()
        reject(error)
      }
      this.#interrupt = interrupt
      this.#drop = giveUp
      const running = (options.prepared === true ? execute : query)(coreOf(this.client), text)
      running.then(
        (results) => {
          if (why !== null) return
          end()
          resolve(results)
        },
        (error: unknown) => {
          if (why !== null) return
          end()
          reject(error as Error)
        },
      )
    })
  }

  /** Gives the connection back: to its pool when nothing is open on it, else it is closed. */
  release(): void {
    if (this.#given) return
    this.#given = true
    this.#host.give(this, !this.#lost && !this.#tainted)
  }

  destroy(): void {
    this.#lost = true
    const { name, address } = this.#host.context
    this.#drop?.(new HeadraceError('engine-unavailable', `The connection to MySQL '${name}' at ${address} was closed.`))
    this.release()
  }
}

function tooLarge(packetBytesMax: number, { name, statement }: ErrorContext): HeadraceError {
  const where = statement === undefined ? '' : ` In ${JSON.stringify(statement.slice(0, 200))}.`
  return new HeadraceError(
    'sql-failed',
    `A statement for MySQL '${name}' is larger than its max_allowed_packet of ${packetBytesMax} bytes. Raise max_allowed_packet, or store large values elsewhere.${where}`,
  )
}

function stopped(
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
