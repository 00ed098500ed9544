/**
 * The connection to Redis (or Valkey) that Headrace's Redis drivers use.
 *
 * Invariants:
 * - Every call has a timeout. A call fails with 'engine-timeout' after `timeoutMs`, whether the server is paused, slow
 *   or down. The server may or may not execute a call that timed out.
 * - All errors are Headrace errors with a stable code, so that a circuit breaker can count them. 'engine-unavailable'
 *   and 'engine-timeout' are transient. 'engine-refused' and 'engine-failed' are permanent.
 * - The connection follows a failover behind a single address: it reconnects if its server has become a replica or
 *   stays unresponsive. A user-supplied client is not reconnected for being unresponsive, because it may be waiting in
 *   a blocking call. Its own settings apply instead.
 * - The password is never printed. The client's errors contain the arguments of the failed call, including AUTH. So
 *   they never leave this file, not even as the `cause` of another error.
 */
import { createHash } from 'node:crypto'
import { inspect } from 'node:util'
import { type Cluster, Redis, type RedisOptions } from 'ioredis'
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { checkInteger } from '../../std/options/bounds.ts'
import { InFlightMap } from '../../std/collections/in-flight-map.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { firstLine, isReadOnly, redisRefusal } from './errors.ts'
import { parseUrl } from './url.ts'
import { tlsFailure } from '../tls.ts'

export type RedisClient = Redis | Cluster

export interface RedisConnectionOptions {
  /** The URL of the server: `redis://user:password@host:port/database`, or `rediss://` for TLS. Default: redis://127.0.0.1:6379 */
  readonly url?: string | undefined
  /** Your own ioredis client (`Redis` or `Cluster`), to use instead of `url`. Headrace does not close this client. */
  readonly client?: RedisClient | undefined
  /** The timeout for one call, in milliseconds. Default: 1000. */
  readonly timeoutMs?: number | undefined
  /** The timeout for opening a connection, in milliseconds. Default: 2000. */
  readonly connectTimeoutMs?: number | undefined
  /** The name of the connection, as shown by CLIENT LIST. Default: 'headrace'. */
  readonly connectionName?: string | undefined
}

export const redisConnectionOptions = ['url', 'client', 'timeoutMs', 'connectTimeoutMs', 'connectionName']

/** A Lua script, and the SHA-1 digest under which the server caches it. */
export interface RedisScript {
  readonly text: string
  readonly sha: string
}

export function redisScript(text: string): RedisScript {
  return { text, sha: createHash('sha1').update(text).digest('hex') }
}

/** The number of calls in the first write of a burst. With fewer, the system calls would cost more than the overlap saves. */
const firstWriteCalls = 8
const reconnectBaseMs = 50
const reconnectMaxMs = 1_000

const retryStrategy = (times: number): number => backoffMs(times, reconnectBaseMs, reconnectMaxMs)
const ignore = (): void => {}

interface PendingCall {
  readonly id: number
  readonly operation: string
  readonly deadline: number
  /** False if the call uses a subscriber, or the client of a single node of a cluster. */
  readonly isMain: boolean
  readonly reject: (error: HeadraceError) => void
}

export class RedisConnection {
  readonly client: RedisClient
  readonly cluster: boolean
  /** The address of the server for error messages: host, port and database, without credentials. */
  readonly address: string
  /** The prefix that the client adds to every key. The client does not add it to channel names. */
  readonly keyPrefix: string
  readonly database: number
  readonly timeoutMs: number
  readonly lifetime = new Lifetime(() => this.#closedError())
  readonly #owned: boolean
  readonly #connectTimeoutMs: number
  readonly #subscribers = new Set<RedisClient>()
  /** All calls have the same timeout, so they expire in order, and a single timer for the oldest call is enough. */
  readonly #pending = new InFlightMap<number, PendingCall>()
  #nextCallId = 0
  #cancelTimeout: (() => void) | null = null
  #lastError: Error | null = null
  /** The corked socket, and the number of calls in the current burst so far and at its next write. */
  #corked: { readonly stream: Redis['stream']; calls: number; writeAt: number } | null = null
  #wasReady: boolean
  #replicaReconnectAt = Number.NEGATIVE_INFINITY
  /** The number of bytes that the socket had read when a call first timed out. Used to detect a stalled connection. */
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
        // Fail the calls in flight immediately when the connection is lost. The caller decides which calls to retry.
        maxRetriesPerRequest: 0,
        retryStrategy,
      })
    } else {
      this.client = client
      this.address = addressOf(client)
    }
    this.cluster = this.client.isCluster
    this.keyPrefix = this.client.options.keyPrefix ?? ''
    this.database = this.cluster ? 0 : Number((this.client as Redis).options.db ?? 0)
    this.client.on('error', this.#rememberError)
    this.client.on('ready', this.#onReady)
    this.client.on('close', this.#reconnectSubscribers)
    this.#wasReady = this.client.status === 'ready'
  }

  /** `operation` describes the call in error messages, for example 'taking a lock'. */
  call<T>(operation: string, run: (client: RedisClient) => Promise<T>): Promise<T> {
    if (this.lifetime.isClosed) return Promise.reject(this.#closedError())
    this.#corkUntilNextTick()
    return this.#trackCall(operation, run(this.client), true)
  }

  /** Applies the timeout and the error translation to a call on a subscriber, or on a client from `masters`. */
  withTimeout<T>(operation: string, work: Promise<T>): Promise<T> {
    return this.lifetime.isClosed ? this.lifetime.untilClosed(work) : this.#trackCall(operation, work, false)
  }

  #trackCall<T>(operation: string, work: Promise<T>, isMain: boolean): Promise<T> {
    return new Promise((resolve, reject) => {
      const pending = this.#begin(operation, reject, isMain)
      work.then(
        (value) => {
          this.#pending.delete(pending.id)
          resolve(value)
        },
        (error: unknown) => this.#fail(pending, error),
      )
    })
  }

  /**
   * Runs a script on one key. Sends the script's digest first, and sends its text only if the server does not have the
   * script cached. `as` selects whether strings in the reply are returned as text or as bytes. A client with
   * `stringNumbers` returns numbers as text.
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
        this.#pending.delete(pending.id)
        resolve(value)
      }
      const method = as === 'text' ? 'call' : 'callBuffer'
      this.client[method]('evalsha', script.sha, 1, key, ...args).then(onReply, (error: unknown) => {
        // Do not resend a Redis script whose caller has stopped waiting. The caller may already have sent calls to undo the
        // script's effect, and the script would arrive after them.
        if (!errorMessage(error).startsWith('NOSCRIPT') || this.#pending.get(pending.id) === undefined) return this.#fail(pending, error)
        this.client[method]('eval', script.text, 1, key, ...args).then(onReply, (reason: unknown) => this.#fail(pending, reason))
      })
    })
  }

  /**
   * Combines a burst, which is the calls from one turn of the event loop, into few socket writes. One system call per
   * Redis call would cost more than all the other work. But with a single write, this process and the server would take
   * turns instead of working at the same time. So the burst is also written whenever its length has doubled.
   */
  #corkUntilNextTick(): void {
    if (this.#corked !== null) {
      if (this.#corked.calls++ < this.#corked.writeAt) return
      this.#corked.writeAt *= 2
      this.#corked.stream.uncork()
      return this.#corked.stream.cork()
    }
    // If no other call is pending, send this call immediately instead of buffering it.
    if (this.#pending.size === 0 || this.cluster) return
    const { stream } = this.client as Redis
    if (stream === undefined || stream.destroyed) return
    this.#corked = { stream, calls: 1, writeAt: firstWriteCalls }
    stream.cork()
    // This runs after the promise callbacks that are already queued, so their calls share the socket write.
    process.nextTick(() => {
      this.#corked = null
      stream.uncork()
    })
  }

  /**
   * Opens a separate client for subscriptions, which is closed together with this connection. The caller must subscribe
   * again on every 'ready' event. The client's automatic resubscription is not used, because its failure would be an
   * unhandled error that crashes the process.
   */
  subscriber(): RedisClient {
    this.lifetime.throwIfClosed()
    const client: RedisClient = this.cluster
      ? (this.client as Cluster).duplicate([], {
          lazyConnect: false,
          enableOfflineQueue: true,
          enableAutoPipelining: false,
          shardedSubscribers: true,
          // With `stringNumbers`, ioredis misreads the slot ranges of the cluster, and throws an error that cannot be caught.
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

  /** The masters of a cluster are known only after its client is ready. */
  masters(): Redis[] {
    return this.cluster ? (this.client as Cluster).nodes('master') : [this.client as Redis]
  }

  /** Converts an error of the Redis client to a `HeadraceError` that contains no secrets. */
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

  /** Closes the subscribers, and the client unless the user supplied it. Calls in flight fail with 'engine-unavailable'. */
  close(): Promise<void> {
    return this.lifetime.close(() => {
      this.#cancelTimeout?.()
      for (const pending of this.#pending.values()) pending.reject(this.#closedError())
      this.#pending.clear()
      for (const subscriber of this.#subscribers) subscriber.disconnect()
      this.client.off('error', this.#rememberError)
      this.client.off('ready', this.#onReady)
      this.client.off('close', this.#reconnectSubscribers)
      if (this.#owned) (this.client as Redis).on('error', ignore).disconnect()
      return undefined
    })
  }

  /** Shows only the address when the connection is logged, never the options of its client. */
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

  /** When the connection breaks, ioredis rejects queued calls with a generic message. The last connection error says more. */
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
    // An old error, such as a rejected certificate, must not be reported as the cause of a later disconnect.
    this.#lastError = null
  }

  #begin(operation: string, reject: (error: HeadraceError) => void, isMain: boolean): PendingCall {
    const pending: PendingCall = { id: this.#nextCallId++, operation, reject, isMain, deadline: performance.now() + this.timeoutMs }
    this.#pending.set(pending.id, pending)
    this.#cancelTimeout ??= ioTimeout(this.timeoutMs, this.#expire)
    return pending
  }

  #fail(pending: PendingCall, error: unknown): void {
    // A call that is no longer pending has already been rejected by its timeout.
    if (this.#pending.delete(pending.id)) pending.reject(this.translateError(pending.operation, error))
    if (isReadOnly(errorMessage(error))) this.#reconnectFromReplica()
  }

  /** The address may point to the new primary by now. A cluster client needs no help, because it tracks its masters itself. */
  #reconnectFromReplica(): void {
    const now = performance.now()
    if (this.cluster || this.lifetime.isClosed || this.client.status !== 'ready' || now - this.#replicaReconnectAt < reconnectMaxMs) return
    this.#replicaReconnectAt = now
    const connectsAgain = typeof (this.client as Redis).options.retryStrategy?.(1) === 'number'
    if (connectsAgain) this.client.disconnect(true)
  }

  /**
   * Reconnects the subscribers when the main connection closes, so that they reach the same server as the next main
   * connection. Replicas do forward published messages, but a primary counts only the subscribers that are connected to
   * it directly.
   */
  #reconnectSubscribers = (): void => {
    if (!this.#wasReady || this.cluster) return
    this.#wasReady = false
    for (const subscriber of this.#subscribers) if (subscriber.status === 'ready') subscriber.disconnect(true)
  }

  /**
   * Destroys the socket if calls time out and no data has arrived for `connectTimeoutMs`. If the server disappeared
   * without closing the connection, the client would otherwise keep sending and hold every call until TCP times out.
   */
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
    for (const pending of this.#pending.values()) {
      if (pending.deadline > readUntil) {
        this.#cancelTimeout = ioTimeout(Math.max(0, Math.ceil(pending.deadline - performance.now())), this.#expire)
        return
      }
      this.#pending.delete(pending.id)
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
