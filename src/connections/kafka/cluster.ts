/**
 * The one way to Kafka: calls of its protocol, each within a time limit, on the connections of the client library.
 * Its producer and consumer are not used: they join groups, jump over what is missing, and repeat without an end.
 *
 * A broker answers the calls of a connection in turn, and holds a fetch until it has something.
 * So each reader and each writer has a *session*: connections of its own, which end with it.
 */
import type { Connection } from '@platformatic/kafka'
import { clientName } from '../../std/os/client-name.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isRetryable } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { fieldOf } from '../../std/errors/thrown.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { tlsOptions } from '../tls.ts'
import { type Client, loadClient } from './client.ts'
import { type Operation, failureOf, refusalOf } from './errors.ts'
import { formatAddress } from '../../std/net/address.ts'
import type { Broker, KafkaUrl } from './url.ts'

/** For how long a broker that has failed is asked last, in milliseconds. */
const failurePenaltyMs = 30_000

export const closedError = (): HeadraceError => new HeadraceError('queue-closed', 'The connection to Kafka is closed.')

/** One call of the protocol. The client gives an answer with error codes as a rejection, which `Session` takes back. */
export type Call<Response> = (client: Client, connection: Connection) => Promise<Response>

export class Cluster {
  readonly url: KafkaUrl
  readonly timeoutMs: number
  readonly #lifetime = new Lifetime(closedError)
  /** As a broker has named them last. */
  #knownBrokers: readonly Broker[] = []
  readonly #failedAt = new Map<string, number>()
  #rotation = 0

  constructor(url: KafkaUrl, timeoutMs: number) {
    this.url = url
    this.timeoutMs = timeoutMs
  }

  /** What `open` makes with a new session. When that fails, the session ends. */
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

  /** Whom to ask what any broker knows. In turn, since one that is cut off from the others answers with old news. */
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
  /** What its socket has failed with. Calls hear only that it is closed. */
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

  /** `line` names one of several connections to a broker. The caller looks at the error codes in the answer. */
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

  /** Asks one broker after the other until one answers. Throws the failure of the first. */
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

  /** Throws unless `code` says that all is well. */
  check(code: number | undefined, operation: Operation): void {
    if (code !== 0) throw this.refusal(code, operation)
  }

  /** Without a code, the answer lacks what was asked for. */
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
      // The limit of `call` comes first.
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
    // The client would wait until a silent broker has read what was written.
    entry.connection.socket?.on('error', () => undefined).destroy()
  }
}

function responseOfError<Response>(error: unknown): Response {
  if (fieldOf(error, 'code') !== 'PLT_KFK_RESPONSE') throw error
  return fieldOf(error, 'response') as Response
}
