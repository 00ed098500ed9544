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
import { isPassing } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { fieldOf } from '../../std/errors/thrown.ts'
import { within } from '../../std/async/timeout.ts'
import { tlsOptions } from '../tls.ts'
import { type Client, loadClient } from './client.ts'
import { type Attempt, failureOf, refusalOf } from './errors.ts'
import { addressOf } from '../../std/net/address.ts'
import type { Broker, KafkaUrl } from './url.ts'

/** For how long a broker that has failed is asked last, in milliseconds. */
const shunMs = 30_000

export const closed = (): HeadraceError => new HeadraceError('queue-closed', 'The connection to Kafka is closed.')

/** One call of the protocol. The client gives an answer with error codes as a rejection, which `Session` takes back. */
export type Call<Answer> = (client: Client, connection: Connection) => Promise<Answer>

export class Cluster {
  readonly url: KafkaUrl
  readonly timeoutMs: number
  readonly #life = new Lifetime(closed)
  /** As a broker has named them last. */
  #known: readonly Broker[] = []
  readonly #failedAt = new Map<string, number>()
  #turn = 0

  constructor(url: KafkaUrl, timeoutMs: number) {
    this.url = url
    this.timeoutMs = timeoutMs
  }

  /** What `open` makes with a new session. When that fails, the session ends. */
  async session<T>(open: (session: Session) => Promise<T>): Promise<T> {
    const session = new Session(this, await this.#life.during(loadClient()))
    session.life.atClose(this.#life.atClose(() => session.close()))
    try {
      return await open(session)
    } catch (error) {
      session.close()
      throw error
    }
  }

  /** Whom to ask what any broker knows. In turn, since one that is cut off from the others answers with old news. */
  candidates(): Broker[] {
    const all = [...new Map([...this.#known, ...this.url.brokers].map((broker) => [addressOf(broker), broker])).values()]
    const first = this.#turn++ % all.length
    const isShunned = (broker: Broker): number => Number(performance.now() - (this.#failedAt.get(addressOf(broker)) ?? -shunMs) < shunMs)
    return [...all.slice(first), ...all.slice(0, first)].sort((a, b) => isShunned(a) - isShunned(b))
  }

  heardOf(brokers: readonly Broker[]): void {
    this.#known = brokers
    for (const [address, at] of this.#failedAt) if (performance.now() - at > shunMs) this.#failedAt.delete(address)
  }

  failed(address: string): void {
    this.#failedAt.set(address, performance.now())
  }

  close(): void {
    this.#life.end()
  }
}

interface Line {
  readonly connection: Connection
  readonly connected: Promise<unknown>
  /** What its socket has failed with. Calls hear only that it is closed. */
  failure?: unknown
}

export class Session {
  readonly life = new Lifetime(closed)
  readonly cluster: Cluster
  readonly client: Client
  readonly #lines = new Map<string, Line>()

  constructor(cluster: Cluster, client: Client) {
    this.cluster = cluster
    this.client = client
  }

  /** `line` names one of several connections to a broker. The caller looks at the error codes in the answer. */
  async call<Answer>(broker: Broker, call: Call<Answer>, line = ''): Promise<Answer> {
    this.life.check()
    const { url, timeoutMs } = this.cluster
    const address = addressOf(broker)
    const name = `${address} ${line}`
    const own = this.#lines.get(name) ?? this.#connect(broker, name)
    const silent = (): never => {
      throw new HeadraceError('engine-timeout', `Kafka at ${address} did not answer within ${timeoutMs} ms.`)
    }
    try {
      const answer = own.connected.then(() => call(this.client, own.connection).catch(answerIn<Answer>))
      return await within(this.life.during(answer), timeoutMs, silent)
    } catch (error) {
      this.#drop(name, own)
      if (!this.life.isOver) this.cluster.failed(address)
      throw failureOf(HeadraceError.is(error) ? error : (own.failure ?? error), address, url)
    }
  }

  /** Asks one broker after the other until one answers. Throws the failure of the first. */
  async callAny<Answer>(call: Call<Answer>): Promise<Answer> {
    let first: unknown
    for (const broker of this.cluster.candidates()) {
      try {
        return await this.call(broker, call, 'any')
      } catch (error) {
        if (!isPassing(error) || this.life.isOver) throw error
        first ??= error
      }
    }
    throw first
  }

  /** Throws unless `code` says that all is well. */
  check(code: number | undefined, attempt: Attempt): void {
    if (code !== 0) throw this.refusal(code, attempt)
  }

  /** Without a code, the answer lacks what was asked for. */
  refusal(code: number | undefined, attempt: Attempt): HeadraceError {
    return refusalOf(this.client, code ?? -1, attempt)
  }

  close(): void {
    this.life.end()
    for (const [name, line] of this.#lines) this.#drop(name, line)
  }

  #connect({ host, port }: Broker, name: string): Line {
    const { url, timeoutMs } = this.cluster
    const connection = new this.client.Connection(clientName(), {
      // The limit of `call` comes first.
      connectTimeout: 2 * timeoutMs,
      requestTimeout: 2 * timeoutMs,
      ...(url.tls && { tls: tlsOptions('Kafka', url.tls, {}) }),
      ...(url.sasl && { sasl: url.sasl }),
    })
    const line: Line = { connection, connected: Promise.resolve(connection.connect(host, port)) }
    connection.on('error', (error) => {
      line.failure ??= error
    })
    connection.once('close', () => this.#drop(name, line))
    this.#lines.set(name, line)
    return line
  }

  #drop(name: string, line: Line): void {
    if (this.#lines.get(name) !== line) return
    this.#lines.delete(name)
    detach(line.connection.close())
    // The client would wait until a silent broker has read what was written.
    line.connection.socket?.on('error', () => undefined).destroy()
  }
}

function answerIn<Answer>(error: unknown): Answer {
  if (fieldOf(error, 'code') !== 'PLT_KFK_RESPONSE') throw error
  return fieldOf(error, 'response') as Answer
}
