/**
 * All access to Kafka goes through this module. It sends Kafka protocol requests, each with a timeout, on the
 * connections of the client library. The library's producer and consumer are not used, because they join groups, skip
 * missing messages and retry without a limit.
 *
 * A broker responds to the requests of a connection in order, and delays a fetch until it has data. Each reader and
 * each writer therefore has a *session*: a set of dedicated connections that are closed when the session ends.
 *
 * When a client exceeds a quota, the broker responds at once with a throttle time, and then ignores the connection for
 * that long (KIP-219). The next request on that connection waits first, and this wait does not count toward its timeout.
 */
import type { Connection, SASLOptions } from '@platformatic/kafka'
import { pause } from '../../std/async/backoff.ts'
import { notify } from '../../std/diagnostics.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isRetryable, retry } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { tlsOptions } from '../tls.ts'
import { BrokerApi } from './broker-api.ts'
import type { KafkaOauth } from './contract.ts'
import { type Client, loadClient } from './client.ts'
import { type Operation, failureOf, refusalOf } from './errors.ts'
import { formatAddress } from '../../std/net/address.ts'
import type { Broker, KafkaUrl } from './url.ts'

/** How long a broker stays at the end of the list of candidates after it has failed. */
const failurePenaltyMs = 30_000
/** A quota counts as active for this long after the last throttle time has ended. */
const quotaMemoryMs = 300_000

/** The purpose of the connections to coordinators. A waiting fetch or a quota on bytes does not delay their requests. */
export const coordinatorConnection = 'coordinator'

export const defaultClientName = (app: string): string => `headrace-${app}`

export const closedError = (): HeadraceError => new HeadraceError('queue-closed', 'The connection to Kafka is closed.')

/** The library rejects if a response contains error codes, and `Session` converts that rejection back into the response. */
export type Call<Response> = (api: BrokerApi) => Promise<Response>

export interface ClusterOptions {
  readonly url: KafkaUrl
  readonly timeoutMs: number
  readonly clientId?: string | undefined
  readonly oauth?: KafkaOauth | undefined
}

export class Cluster {
  readonly url: KafkaUrl
  readonly timeoutMs: number
  readonly clientId: string | undefined
  readonly sasl: SASLOptions | undefined
  /** The brokers of the cluster, and the broker that creates topics, as most recently reported by a broker. */
  brokers: readonly Broker[] = []
  controller: Broker | undefined
  /** The addresses that are in the URL or have responded. A failure of any other address may be a mistake in a broker's settings. */
  readonly confirmedAddresses: Set<string>
  readonly #lifetime = new Lifetime(closedError)
  readonly #failedAt = new Map<string, number>()
  #rotation = 0
  #throttledUntil = Number.NEGATIVE_INFINITY

  constructor({ url, timeoutMs, clientId, oauth }: ClusterOptions) {
    this.url = url
    this.timeoutMs = timeoutMs
    this.clientId = clientId
    this.sasl = oauth === undefined ? url.sasl : oauthLogin(oauth, timeoutMs / 2)
    this.confirmedAddresses = new Set(url.brokers.map(formatAddress))
  }

  get isQuotaActive(): boolean {
    return performance.now() < this.#throttledUntil + quotaMemoryMs
  }

  /** Closes the new session if `open` fails. */
  async session<T>(app: string, open: (session: Session) => Promise<T>): Promise<T> {
    const session = new Session(this, app, await this.#lifetime.untilClosed(loadClient()))
    session.lifetime.onClose(this.#lifetime.onClose(() => session.close()))
    try {
      return await open(session)
    } catch (error) {
      session.close()
      throw error
    }
  }

  /**
   * Returns the brokers to try, in order, for a request that any broker can serve. The order rotates on each call,
   * because a broker that is cut off from the cluster returns stale data.
   */
  candidates(): Broker[] {
    const all = [...new Map([...this.brokers, ...this.url.brokers].map((broker) => [formatAddress(broker), broker])).values()]
    const first = this.#rotation++ % all.length
    const failedRecently = (broker: Broker): number =>
      Number(performance.now() - (this.#failedAt.get(formatAddress(broker)) ?? -failurePenaltyMs) < failurePenaltyMs)
    return [...all.slice(first), ...all.slice(0, first)].sort((a, b) => failedRecently(a) - failedRecently(b))
  }

  updateBrokers(brokers: readonly Broker[], controller: Broker | undefined): void {
    this.brokers = brokers
    this.controller = controller
    for (const [address, at] of this.#failedAt) if (performance.now() - at > failurePenaltyMs) this.#failedAt.delete(address)
  }

  markThrottled(until: number): void {
    this.#throttledUntil = Math.max(this.#throttledUntil, until)
  }

  markFailed(address: string): void {
    this.#failedAt.set(address, performance.now())
  }

  close(): void {
    this.#lifetime.end()
  }
}

interface BrokerConnection {
  readonly connection: Connection
  readonly connected: Promise<BrokerApi>
  /** The socket's error. Pending calls fail only with a generic error about a closed connection. */
  failure?: unknown
}

export class Session {
  readonly lifetime = new Lifetime(closedError)
  readonly cluster: Cluster
  readonly client: Client
  readonly #connections = new Map<string, BrokerConnection>()
  readonly #throttledUntil = new Map<string, number>()
  readonly #app: string
  readonly #clientId: string

  constructor(cluster: Cluster, app: string, client: Client) {
    this.#app = app
    this.#clientId = cluster.clientId ?? defaultClientName(app)
    this.cluster = cluster
    this.client = client
  }

  /** `purpose` selects one of several connections to the broker. The caller must check the error codes in the response. */
  async call<Response>(broker: Broker, call: Call<Response>, purpose = ''): Promise<Response> {
    const { url, sasl, timeoutMs, confirmedAddresses } = this.cluster
    const address = formatAddress(broker)
    const name = `${address} ${purpose}`
    if (this.#throttledUntil.has(name)) await this.#waitOutThrottle(name)
    this.lifetime.throwIfClosed()
    const entry = this.#connections.get(name) ?? this.#connect(broker, name)
    const addressHint = confirmedAddresses.has(address)
      ? ''
      : ' The cluster announced this address. If that broker is running, set its advertised.listeners to an address that this machine can reach.'
    const throwTimeout = (): never => {
      throw new HeadraceError('engine-timeout', `Kafka at ${address} did not answer within ${timeoutMs} ms.${addressHint}`)
    }
    try {
      const responding = entry.connected.then((api) => call(api).catch(responseOfError<Response>))
      const response = await withTimeout(this.lifetime.untilClosed(responding), timeoutMs, throwTimeout)
      confirmedAddresses.add(address)
      const throttleMs = Number(fieldOf(response, 'throttleTimeMs'))
      if (throttleMs > 0) this.#throttle(name, throttleMs)
      return response
    } catch (error) {
      this.#drop(name, entry)
      if (!this.lifetime.isClosed) this.cluster.markFailed(address)
      const attempt = { address, addressHint, mechanism: sasl?.mechanism, hasTls: url.tls !== undefined }
      throw failureOf(HeadraceError.is(error) ? error : (entry.failure ?? error), attempt)
    }
  }

  async waitOutThrottles(): Promise<void> {
    for (const name of this.#throttledUntil.keys()) await this.#waitOutThrottle(name)
  }

  /** Retries a call for at most the timeout of one request. By default, it is retried after a transient error code from a broker. */
  retry<T>(call: () => Promise<T>, shouldRetry = isTransientRefusal): Promise<T> {
    return retry(call, { shouldRetry, signal: this.lifetime.signal, maxElapsedMs: this.cluster.timeoutMs, baseMs: 2, maxMs: 100 })
  }

  /** Sends the request to one broker after another until a broker responds. If all brokers fail, throws the first failure. */
  async callAny<Response>(call: Call<Response>): Promise<Response> {
    let first: unknown
    for (const broker of this.cluster.candidates()) {
      try {
        return await this.call(broker, call, 'any')
      } catch (error) {
        if (!isRetryable(error) || this.lifetime.isClosed) throw error
        first ??= error
      }
    }
    throw first
  }

  /** Sends a request that changes topics. In a cluster with ZooKeeper, only the controller accepts it. */
  callController<Response>(call: Call<Response>): Promise<Response> {
    const { controller } = this.cluster
    return controller === undefined ? this.callAny(call) : this.call(controller, call, 'any')
  }

  check(code: number | undefined, operation: Operation, explanation?: string | null): void {
    if (code !== 0) throw this.refusal(code, operation, explanation)
  }

  /** An undefined `code` means that the response lacks the requested item. */
  refusal(code: number | undefined, operation: Operation, explanation?: string | null): HeadraceError {
    return refusalOf(this.client, code ?? -1, operation, explanation)
  }

  notify(level: 'warn' | 'error', message: string): void {
    notify(this.#app, level, message)
  }

  close(): void {
    this.lifetime.end()
    for (const [name, entry] of this.#connections) this.#drop(name, entry)
  }

  #throttle(name: string, ms: number): void {
    if (!this.cluster.isQuotaActive)
      this.notify(
        'warn',
        `Kafka throttles the client '${this.#clientId}', which has reached a quota. Nothing is lost, but messages are delayed.`,
      )
    const until = performance.now() + ms
    this.#throttledUntil.set(name, until)
    this.cluster.markThrottled(until)
  }

  async #waitOutThrottle(name: string): Promise<void> {
    const until = this.#throttledUntil.get(name) ?? 0
    await pause(until - performance.now(), this.lifetime.signal)
    if (this.#throttledUntil.get(name) === until) this.#throttledUntil.delete(name)
  }

  #connect({ host, port }: Broker, name: string): BrokerConnection {
    const { url, sasl, timeoutMs } = this.cluster
    const connection = new this.client.Connection(this.#clientId, {
      // Make the library's timeouts longer than the timeout of `call`, so that the timeout of `call` always fires first.
      connectTimeout: 2 * timeoutMs,
      requestTimeout: 2 * timeoutMs,
      ...(url.tls && { tls: tlsOptions('Kafka', url.tls, {}) }),
      // Renew a login only before a request, because the broker would not respond while the connection is throttled.
      ...(sasl && { sasl: { ...sasl, lazyReauthentication: true } }),
    })
    const connected = Promise.resolve(connection.connect(host, port)).then(() => BrokerApi.negotiate(this.client, connection))
    const entry: BrokerConnection = { connection, connected }
    connection.on('error', (error) => {
      entry.failure ??= error
    })
    connection.once('close', () => this.#drop(name, entry))
    this.#connections.set(name, entry)
    return entry
  }

  #drop(name: string, entry: BrokerConnection): void {
    if (this.#connections.get(name) !== entry) return
    this.#connections.delete(name)
    detach(entry.connection.close())
    // Destroy the socket. Otherwise the client library would wait for an unresponsive broker to read the buffered data.
    entry.connection.socket?.on('error', () => undefined).destroy()
  }
}

const isTransientRefusal = (error: unknown): boolean => isRetryable(error) && error.details?.['kafka'] !== undefined

function responseOfError<Response>(error: unknown): Response {
  if (fieldOf(error, 'code') !== 'PLT_KFK_RESPONSE') throw error
  return fieldOf(error, 'response') as Response
}

/** Logs in to Kafka with SASL OAUTHBEARER. The client library asks for a token for each connection, and again before a login expires. */
function oauthLogin(oauth: KafkaOauth, timeoutMs: number): SASLOptions {
  const call = async (): Promise<unknown> => {
    try {
      return await oauth.token()
    } catch (error) {
      throw new HeadraceError('engine-unavailable', `oauth.token of kafkaLog failed: ${errorMessage(error, 300)}`)
    }
  }
  return {
    mechanism: 'OAUTHBEARER',
    oauthBearerExtensions: { ...oauth.extensions },
    async token() {
      const token = await withTimeout(call(), timeoutMs)
      if (token === timedOut) throw new HeadraceError('engine-timeout', `oauth.token of kafkaLog did not return within ${timeoutMs} ms.`)
      if (typeof token === 'string' && /^[!-~]+$/.test(token.trim())) return token.trim()
      throw new HeadraceError('engine-refused', "oauth.token of kafkaLog must return only the token, as a string without 'Bearer'.")
    },
    // A broker refuses a token without an error code. It sends a JSON object with a status instead (RFC 7628).
    authBytesValidator(bytes, callback) {
      if (!bytes.includes('"status"')) callback(null, bytes)
      else callback(new HeadraceError('engine-refused', `Kafka refuses the OAuth token: ${bytes.toString().slice(0, 300)}`))
    },
  }
}
