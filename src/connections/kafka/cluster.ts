/**
 * All access to Kafka goes through this module. It sends Kafka protocol requests, each with a timeout, on the
 * connections of the client library. The library's producer and consumer are not used, because they join groups, skip
 * missing messages and retry without a limit.
 *
 * A broker responds to the requests of a connection in order, and delays a fetch until it has data. Each reader and
 * each writer therefore has a *session*: a set of dedicated connections that are closed when the session ends.
 */
import type { Connection } from '@platformatic/kafka'
import { clientName } from '../../std/os/client-name.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isRetryable } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { tlsOptions } from '../tls.ts'
import { type Client, loadClient } from './client.ts'
import { type Operation, failureOf, refusalOf } from './errors.ts'
import { formatAddress } from '../../std/net/address.ts'
import type { Broker, KafkaUrl } from './url.ts'

/** How long a broker stays at the end of the list of candidates after it has failed, in milliseconds. */
const failurePenaltyMs = 30_000

export const closedError = (): HeadraceError => new HeadraceError('queue-closed', 'The connection to Kafka is closed.')

/**
 * One Kafka protocol request. The client library rejects if the response contains error codes, and `Session` converts
 * that rejection back into the response.
 */
export type Call<Response> = (client: Client, connection: Connection) => Promise<Response>

export class Cluster {
  readonly url: KafkaUrl
  readonly timeoutMs: number
  readonly #lifetime = new Lifetime(closedError)
  /** The brokers of the cluster, as most recently reported by a broker. */
  #knownBrokers: readonly Broker[] = []
  readonly #failedAt = new Map<string, number>()
  #rotation = 0

  constructor(url: KafkaUrl, timeoutMs: number) {
    this.url = url
    this.timeoutMs = timeoutMs
  }

  /** Creates a session, passes it to `open` and returns the result. Closes the session if `open` fails. */
  async session<T>(open: (session: Session) => Promise<T>): Promise<T> {
    const session = new Session(this, await this.#lifetime.untilClosed(loadClient()))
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
    const all = [...new Map([...this.#knownBrokers, ...this.url.brokers].map((broker) => [formatAddress(broker), broker])).values()]
    const first = this.#rotation++ % all.length
    const failedRecently = (broker: Broker): number =>
      Number(performance.now() - (this.#failedAt.get(formatAddress(broker)) ?? -failurePenaltyMs) < failurePenaltyMs)
    return [...all.slice(first), ...all.slice(0, first)].sort((a, b) => failedRecently(a) - failedRecently(b))
  }

  updateBrokers(brokers: readonly Broker[]): void {
    this.#knownBrokers = brokers
    for (const [address, at] of this.#failedAt) if (performance.now() - at > failurePenaltyMs) this.#failedAt.delete(address)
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
  readonly connected: Promise<unknown>
  /**
   * The error with which the socket failed. It is saved here because pending calls fail only with a generic error about
   * a closed connection.
   */
  failure?: unknown
}

export class Session {
  readonly lifetime = new Lifetime(closedError)
  readonly cluster: Cluster
  readonly client: Client
  readonly #connections = new Map<string, BrokerConnection>()

  constructor(cluster: Cluster, client: Client) {
    this.cluster = cluster
    this.client = client
  }

  /**
   * Sends a request to a broker. `purpose` selects one of several connections to the same broker. The caller must check
   * the error codes in the response.
   */
  async call<Response>(broker: Broker, call: Call<Response>, purpose = ''): Promise<Response> {
    this.lifetime.throwIfClosed()
    const { url, timeoutMs } = this.cluster
    const address = formatAddress(broker)
    const name = `${address} ${purpose}`
    const entry = this.#connections.get(name) ?? this.#connect(broker, name)
    const throwTimeout = (): never => {
      throw new HeadraceError('engine-timeout', `Kafka at ${address} did not answer within ${timeoutMs} ms.`)
    }
    try {
      const response = entry.connected.then(() => call(this.client, entry.connection).catch(responseOfError<Response>))
      return await withTimeout(this.lifetime.untilClosed(response), timeoutMs, throwTimeout)
    } catch (error) {
      this.#drop(name, entry)
      if (!this.lifetime.isClosed) this.cluster.markFailed(address)
      throw failureOf(HeadraceError.is(error) ? error : (entry.failure ?? error), address, url)
    }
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

  /** Throws unless the Kafka error code is 0, which means success. */
  check(code: number | undefined, operation: Operation): void {
    if (code !== 0) throw this.refusal(code, operation)
  }

  /** Creates the error for a Kafka error code. An undefined `code` means that the response lacks the requested item. */
  refusal(code: number | undefined, operation: Operation): HeadraceError {
    return refusalOf(this.client, code ?? -1, operation)
  }

  close(): void {
    this.lifetime.end()
    for (const [name, entry] of this.#connections) this.#drop(name, entry)
  }

  #connect({ host, port }: Broker, name: string): BrokerConnection {
    const { url, timeoutMs } = this.cluster
    const connection = new this.client.Connection(clientName(), {
      // Make the library's timeouts longer than the timeout of `call`, so that the timeout of `call` always fires first.
      connectTimeout: 2 * timeoutMs,
      requestTimeout: 2 * timeoutMs,
      ...(url.tls && { tls: tlsOptions('Kafka', url.tls, {}) }),
      ...(url.sasl && { sasl: url.sasl }),
    })
    const entry: BrokerConnection = { connection, connected: Promise.resolve(connection.connect(host, port)) }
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

function responseOfError<Response>(error: unknown): Response {
  if (fieldOf(error, 'code') !== 'PLT_KFK_RESPONSE') throw error
  return fieldOf(error, 'response') as Response
}
