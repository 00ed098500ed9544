/**
 * A connection to Redis (or Valkey) as the drivers of this folder use it.
 *
 * What must hold:
 * - No call waits without a bound: it ends after `timeoutMs` with
 *   'engine-timeout', whether the server is stopped, slow or gone. What the
 *   server does with a call that timed out is not known.
 * - Errors are ours, with a stable code, so that a breaker can count them:
 *   'engine-unavailable' and 'engine-timeout' pass by themselves,
 *   'engine-refused' and 'engine-failed' do not.
 * - A failover behind one address is followed: a connection whose server has
 *   become a replica, or stays silent, is opened anew. In a silence, a client
 *   of the user is left to its own settings: it may wait in a blocking call.
 * - The password is never printed: the client's own errors carry the arguments
 *   of the failed call (AUTH included), so none of them leaves this file, not
 *   even as a cause.
 */
import { createHash } from 'node:crypto'
import { inspect } from 'node:util'
import { type Cluster, Redis, type RedisOptions } from 'ioredis'
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { checkInteger } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { firstLine, isReadOnly, redisRefusal } from './errors.ts'
import { type Unpipelined, unpipelined } from './unpipelined-commands.ts'
import { parseUrl } from './url.ts'
import { tlsFailure } from '../tls.ts'

export type RedisClient = Redis | Cluster

export interface RedisConnectionOptions {
  /** `redis://user:password@host:port/database`, or `rediss://` for TLS. Default: redis://127.0.0.1:6379 */
  readonly url?: string | undefined
  /** A client of your own instead (ioredis `Redis` or `Cluster`); it is not closed here. */
  readonly client?: RedisClient | undefined
  /** Longest time for one call, in milliseconds. Default: 1000. */
  readonly timeoutMs?: number | undefined
  /** Longest time to connect, in milliseconds. Default: 2000. */
  readonly connectTimeoutMs?: number | undefined
  /** Seen in CLIENT LIST. Default: 'headrace'. */
  readonly connectionName?: string | undefined
}

/** The names of these options, for the engines that take them beside their own. */
export const redisConnectionOptions = ['url', 'client', 'timeoutMs', 'connectTimeoutMs', 'connectionName']

/** A script and its digest, under which a server keeps it. */
export interface RedisScript {
  readonly text: string
  readonly sha: string
}

export function redisScript(text: string): RedisScript {
  return { text, sha: createHash('sha1').update(text).digest('hex') }
}

const reconnectBaseMs = 50
const reconnectMaxMs = 1_000

const retryStrategy = (times: number): number => backoffMs(times, reconnectBaseMs, reconnectMaxMs)
const ignore = (): void => {}

interface PendingCall {
  readonly operation: string
  readonly deadline: number
  /** False for what was asked of another client than the main one. */
  readonly isMain: boolean
  readonly reject: (error: HeadraceError) => void
}

export class RedisConnection {
  readonly client: RedisClient
  readonly cluster: boolean
  /** Where it goes, for messages: host, port and database, without credentials. */
  readonly address: string
  /** What the client puts before every key, though not before channels. */
  readonly keyPrefix: string
  readonly database: number
  readonly timeoutMs: number
  /** Whatever runs on this connection ends with it. */
  readonly lifetime = new Lifetime(() => this.#closedError())
  readonly #owned: boolean
  readonly #connectTimeoutMs: number
  readonly #evalsha: Unpipelined
  readonly #eval: Unpipelined
  readonly #subscribers = new Set<RedisClient>()
  /** Calls without an answer. All have the same bound, so they run out in the order of their start: one timer, for the oldest. */
  readonly #pending = new Set<PendingCall>()
  #cancelTimeout: (() => void) | null = null
  #lastError: Error | null = null
  #isCorked = false
  /** Of the present connection of the client. */
  #wasReady: boolean
  #replicaReconnectAt = Number.NEGATIVE_INFINITY
  /** What the socket had read when a call first ran out of time. */
  #stall: { readonly stream: object; readonly bytesRead: number; readonly since: number } | null = null

  constructor(options: RedisConnectionOptions = {}) {
    const { url, client, timeoutMs = 1_000, connectTimeoutMs = 2_000, connectionName = 'headrace' } = options
    if (url !== undefined && client !== undefined)
      throw new HeadraceError('option-invalid', 'Give the url of Redis or a client of your own, not both.')
    checkInteger('timeoutMs', timeoutMs, 10, 60_000)
    checkInteger('connectTimeoutMs', connectTimeoutMs, 10, 60_000)
    this.timeoutMs = timeoutMs
    this.#connectTimeoutMs = connectTimeoutMs
    this.#owned = client === undefined
    if (client === undefined) {
      const target = parseUrl(url ?? 'redis://127.0.0.1:6379')
      this.address = target.address
      this.client = new Redis(target.url, {
        ...target.options,
        lazyConnect: true,
        connectTimeout: connectTimeoutMs,
        connectionName,
        // A lost connection answers the calls in flight at once; the caller decides what to repeat.
        maxRetriesPerRequest: 0,
        retryStrategy,
      })
    } else {
      this.client = client
      this.address = addressOf(client)
    }
    this.#evalsha = unpipelined(this.client, 'evalsha')
    this.#eval = unpipelined(this.client, 'eval')
    this.cluster = this.client.isCluster
    this.keyPrefix = this.client.options.keyPrefix ?? ''
    this.database = this.cluster ? 0 : Number((this.client as Redis).options.db ?? 0)
    this.client.on('error', this.#rememberError)
    this.client.on('ready', this.#onReady)
    this.client.on('close', this.#reconnectSubscribers)
    this.#wasReady = this.client.status === 'ready'
  }

  /** Runs a call on the client within the bound. `operation` names it in messages: 'taking a lock'. */
  call<T>(operation: string, run: (client: RedisClient) => Promise<T>): Promise<T> {
    if (this.lifetime.isClosed) return Promise.reject(this.#closedError())
    this.#corkUntilNextTick()
    return this.#trackCall(operation, run(this.client), true)
  }

  /** Bounds and translates what was asked of a subscriber, or of one of the `masters`. */
  withTimeout<T>(operation: string, work: Promise<T>): Promise<T> {
    return this.lifetime.isClosed ? this.lifetime.untilClosed(work) : this.#trackCall(operation, work, false)
  }

  #trackCall<T>(operation: string, work: Promise<T>, isMain: boolean): Promise<T> {
    return new Promise((resolve, reject) => {
      const pending = this.#begin(operation, reject, isMain)
      work.then(
        (value) => {
          this.#pending.delete(pending)
          resolve(value)
        },
        (error: unknown) => this.#fail(pending, error),
      )
    })
  }

  /**
   * Runs a script on one key: by its digest, and with its text only when the
   * server does not know it (yet, or any more). Strings in the answer come `as` text or bytes.
   * A client with `stringNumbers` gives numbers as text.
   */
  script(
    operation: string,
    script: RedisScript,
    key: string,
    args: readonly (string | number | Buffer)[],
    as: 'text' | 'bytes' = 'text',
  ): Promise<unknown> {
    if (this.lifetime.isClosed) return Promise.reject(this.#closedError())
    this.#corkUntilNextTick()
    return new Promise((resolve, reject) => {
      const pending = this.#begin(operation, reject, true)
      const onReply = (value: unknown): void => {
        this.#pending.delete(pending)
        resolve(value)
      }
      this.#evalsha[as](script.sha, 1, key, ...args).then(onReply, (error: unknown) => {
        // A call that nobody waits for is not sent again: it would come after the calls that were made to undo it.
        if (!errorMessage(error).startsWith('NOSCRIPT') || !this.#pending.has(pending)) return this.#fail(pending, error)
        this.#eval[as](script.text, 1, key, ...args).then(onReply, (reason: unknown) => this.#fail(pending, reason))
      })
    })
  }

  /**
   * Calls that are made in one turn of the event loop go to the server in one
   * write: a system call for each of them would cost more than all else.
   */
  #corkUntilNextTick(): void {
    // A call that is alone has nobody to wait for.
    if (this.#isCorked || this.#pending.size === 0 || this.cluster) return
    const { stream } = this.client as Redis
    if (stream === undefined || stream.destroyed) return
    this.#isCorked = true
    stream.cork()
    // Runs once the promises that are ready now have been continued.
    process.nextTick(() => {
      this.#isCorked = false
      stream.uncork()
    })
  }

  /**
   * A connection of its own for subscriptions, which closes with this one. Whoever
   * has it subscribes again at each 'ready': the client would do so by itself, but
   * nobody would hear when that fails, which ends the process.
   */
  subscriber(): RedisClient {
    this.lifetime.throwIfClosed()
    const client: RedisClient = this.cluster
      ? (this.client as Cluster).duplicate([], {
          lazyConnect: false,
          enableOfflineQueue: true,
          enableAutoPipelining: false,
          shardedSubscribers: true,
          // With numbers as text, ioredis misreads the ranges of slots, and throws where nobody can catch it.
          redisOptions: { ...((this.client as Cluster).options.redisOptions as object), stringNumbers: false },
        })
      : (this.client as Redis<'legacy'>).duplicate<Partial<RedisOptions>>({
          lazyConnect: false,
          autoResubscribe: false,
          enableAutoPipelining: false,
          enableOfflineQueue: true,
          maxRetriesPerRequest: 0,
          retryStrategy,
        })
    client.on('error', this.#rememberError)
    this.#subscribers.add(client)
    return client
  }

  /** A client for each server that takes writes. Those of a cluster are known once it is ready. */
  masters(): Redis[] {
    return this.cluster ? (this.client as Cluster).nodes('master') : [this.client as Redis]
  }

  /** Our own error for what the client said, without anything secret in it. */
  translateError(operation: string, error: unknown): HeadraceError {
    const message = errorMessage(error)
    const where = `Redis at ${this.address}`
    if (error instanceof HeadraceError) return error
    const refusal = redisRefusal(where, operation, error)
    if (refusal !== null) return refusal
    if (message === 'Command timed out') return this.#timeoutError(operation)
    const reason = this.#reason(message)
    const failure = tlsFailure(where, reason)
    if (failure !== null) return failure
    return new HeadraceError('engine-unavailable', `${where} cannot be reached while ${operation}: ${reason}`)
  }

  /** Closes the subscribers, and the client when it was made here. Calls in flight are answered 'engine-unavailable'. */
  close(): Promise<void> {
    return this.lifetime.close(() => {
      this.#cancelTimeout?.()
      for (const pending of this.#pending) pending.reject(this.#closedError())
      this.#pending.clear()
      for (const subscriber of this.#subscribers) subscriber.disconnect()
      this.client.off('error', this.#rememberError)
      this.client.off('ready', this.#onReady)
      this.client.off('close', this.#reconnectSubscribers)
      if (this.#owned) (this.client as Redis).on('error', ignore).disconnect()
      return undefined
    })
  }

  /** A logged connection shows its address, never the options of its client. */
  [inspect.custom](): string {
    return `RedisConnection(${this.address})`
  }

  #closedError(): HeadraceError {
    return new HeadraceError('engine-unavailable', `The connection to Redis at ${this.address} is closed.`)
  }

  #timeoutError(operation: string): HeadraceError {
    return new HeadraceError(
      'engine-timeout',
      `Redis at ${this.address} did not answer within ${this.timeoutMs} ms while ${operation}${this.#lastError === null ? '' : ` (last: ${firstLine(errorMessage(this.#lastError))})`}.`,
    )
  }

  /** Flushed calls are told about the retry limit; what broke the connection says more. */
  #reason(message: string): string {
    return firstLine(
      this.#lastError !== null && /max retries per request|Connection is closed/.test(message) ? errorMessage(this.#lastError) : message,
    )
  }

  #rememberError = (error: Error): void => {
    this.#lastError = error
  }

  #onReady = (): void => {
    this.#wasReady = true
    // A certificate that was refused once is not why a later connection is lost.
    this.#lastError = null
  }

  #begin(operation: string, reject: (error: HeadraceError) => void, isMain: boolean): PendingCall {
    const pending: PendingCall = { operation, reject, isMain, deadline: performance.now() + this.timeoutMs }
    this.#pending.add(pending)
    this.#cancelTimeout ??= ioTimeout(this.timeoutMs, this.#expire)
    return pending
  }

  #fail(pending: PendingCall, error: unknown): void {
    // A call that ran out of time has had its answer.
    if (this.#pending.delete(pending)) pending.reject(this.translateError(pending.operation, error))
    if (isReadOnly(errorMessage(error))) this.#reconnectFromReplica()
  }

  /** The address may lead to the new primary by now. The client of a cluster follows its masters by itself. */
  #reconnectFromReplica(): void {
    const now = performance.now()
    if (this.cluster || this.lifetime.isClosed || this.client.status !== 'ready' || now - this.#replicaReconnectAt < reconnectMaxMs) return
    this.#replicaReconnectAt = now
    const connectsAgain = typeof (this.client as Redis).options.retryStrategy?.(1) === 'number'
    if (connectsAgain) this.client.disconnect(true)
  }

  /** Subscribers go where the next connection leads: a primary counts only its own listeners, though its replicas pass messages on. */
  #reconnectSubscribers = (): void => {
    if (!this.#wasReady || this.cluster) return
    this.#wasReady = false
    for (const subscriber of this.#subscribers) if (subscriber.status === 'ready') subscriber.disconnect(true)
  }

  /** A server that is gone without a word would be asked until TCP gives up, and the client would keep every call until then. */
  #reconnectIfStalled(): void {
    const { stream, status } = this.client as Redis
    if (!this.#owned || (status !== 'ready' && status !== 'connect')) return
    const now = performance.now()
    const stall = this.#stall
    if (stall?.stream !== stream || stall.bytesRead !== stream.bytesRead) this.#stall = { stream, bytesRead: stream.bytesRead, since: now }
    else if (now - stall.since >= this.#connectTimeoutMs) stream.destroy()
  }

  #expire = (readUntil: number): void => {
    this.#cancelTimeout = null
    for (const pending of this.#pending) {
      if (pending.deadline > readUntil) {
        this.#cancelTimeout = ioTimeout(Math.max(0, Math.ceil(pending.deadline - performance.now())), this.#expire)
        return
      }
      this.#pending.delete(pending)
      pending.reject(this.#timeoutError(pending.operation))
      if (pending.isMain) this.#reconnectIfStalled()
    }
  }
}

export function addressOf(client: RedisClient): string {
  if (client.isCluster) return 'the cluster'
  const { host = '127.0.0.1', port = 6379, path } = (client as Redis<'legacy'>).options
  return path ?? `${host}:${port}`
}
