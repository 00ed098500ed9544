/**
 * All access to RocketMQ goes through this file. It calls the RocketMQ proxy with a timeout, using the message types of
 * the client library. The library's producer and consumer are not used, because after a lost connection their timers
 * keep running even after `shutdown()`.
 *
 * Each object that reads from or writes to RocketMQ has its own *session*. A session consists of a client name and a
 * set of connections, which are closed together with the session.
 */
import { randomUUID } from 'node:crypto'
import { isIP } from 'node:net'
import * as client from 'rocketmq-client-nodejs/dist/util/index.js'
import definition from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb.js'
import service from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/service_pb.js'
import { clientName } from '../../std/os/client-name.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown-values.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { grpcStatus } from '../grpc.ts'
import { tlsFailure } from '../tls.ts'
import { GrpcConnection } from './grpc-connection.ts'
import { type Address, formatAddress } from '../../std/net/address.ts'
import type { RocketmqUrl } from './url.ts'

const { AddressScheme, Code, MessageType, Permission } = definition

export const closedError = (): HeadraceError => new HeadraceError('queue-closed', 'The connection to RocketMQ is closed.')

export interface Call<Response> {
  readonly method: string
  readonly request: { serializeBinary(): Uint8Array }
  readonly responseType: { deserializeBinary(bytes: Uint8Array): Response }
  /** How long the proxy may delay its response (long polling). This time is added to the timeout. */
  readonly holdMs?: number
}

/** The queues of a topic that are on one broker. */
export interface Route {
  readonly broker: string
  /** The addresses of the proxies through which the broker can be reached. Any of them can be used. */
  readonly proxies: readonly Address[]
  readonly queues: readonly [definition.MessageQueue, ...definition.MessageQueue[]]
}

export class Session {
  readonly lifetime = new Lifetime(closedError)
  readonly #url: RocketmqUrl
  readonly #timeoutMs: number
  readonly #name = clientName()
  /** The connection to use for new calls, by proxy address. */
  readonly #connections = new Map<string, GrpcConnection>()
  /** By proxy address. A call goes to the proxy whose last failure is the oldest. */
  readonly #failedAt = new Map<string, number>()

  constructor(url: RocketmqUrl, timeoutMs: number) {
    this.#url = url
    this.#timeoutMs = timeoutMs
  }

  /** Calls one of the proxies. The caller must check the status in each response. */
  async call<Response>(proxies: readonly Address[], { method, request, responseType, holdMs = 0 }: Call<Response>): Promise<Response[]> {
    this.lifetime.throwIfClosed()
    const failedAt = (each: Address): number => this.#failedAt.get(formatAddress(each)) ?? 0
    const address = proxies.reduce((best, each) => (failedAt(each) < failedAt(best) ? each : best))
    const where = `RocketMQ at ${formatAddress(address)}`
    const ms = this.#timeoutMs + holdMs
    try {
      const connection = this.#connectionTo(address)
      const throwTimeout = (): never => {
        connection.destroy()
        throw new HeadraceError('engine-timeout', `${where} did not answer within ${ms} ms.`)
      }
      const path = `/apache.rocketmq.v2.MessagingService/${method}`
      const calling = connection.call(path, this.#headers(ms), request.serializeBinary(), method === 'Telemetry')
      return (await withTimeout(this.lifetime.untilClosed(calling), ms, throwTimeout)).map((bytes) => responseType.deserializeBinary(bytes))
    } catch (error) {
      this.#failedAt.set(formatAddress(address), performance.now())
      throw this.#failure(where, error)
    }
  }

  /** Asks the proxies in turn until one responds. Throws 'engine-refused' if the topic does not preserve message order. */
  async routes(topic: string, use: 'read' | 'write'): Promise<Route[]> {
    const { proxies } = this.#url
    const request = new service.QueryRouteRequest().setTopic(client.createResource(topic)).setEndpoints(endpointsOf(proxies))
    const queryRoute = (attemptsLeft: number): Promise<service.QueryRouteResponse[]> =>
      this.call(proxies, { method: 'QueryRoute', request, responseType: service.QueryRouteResponse }).catch((error: unknown) =>
        attemptsLeft > 1 ? queryRoute(attemptsLeft - 1) : Promise.reject(error),
      )
    const [response] = await queryRoute(proxies.length)
    checkStatus(response?.getStatus(), `find the topic '${topic}'`)
    const permitted = [use === 'read' ? Permission.READ : Permission.WRITE, Permission.READ_WRITE]
    const all = response?.getMessageQueuesList() ?? []
    const queues = all.filter(
      (queue) => queue.getBroker()?.getId() === client.MASTER_BROKER_ID && permitted.includes(queue.getPermission()),
    )
    if (queues.length === 0)
      throw new HeadraceError('engine-unavailable', `RocketMQ currently has no queue to ${use} for the topic '${topic}'.`)
    if (!queues.every((queue) => queue.getAcceptMessageTypesList().includes(MessageType.FIFO)))
      throw new HeadraceError(
        'engine-refused',
        `The RocketMQ topic '${topic}' does not preserve order. Create it with -a +message.type=FIFO.`,
      )
    // A proxy that is embedded in a broker reaches only that broker. So if the brokers advertise different proxy
    // addresses, use those addresses. If all brokers advertise the same proxies, the addresses in the URL are more
    // reliable.
    const differ = new Set(all.map((queue) => proxiesOf(queue).map(formatAddress).join())).size > 1
    return [...Map.groupBy(queues, (queue) => queue.getBroker()?.getName() ?? '')]
      .map(([broker, own]) => ({ broker, proxies: differ ? proxiesOf(own[0]) : proxies, queues: own }))
      .sort((a, b) => (a.broker < b.broker ? -1 : 1))
  }

  #connectionTo(address: Address): GrpcConnection {
    const known = this.#connections.get(formatAddress(address))
    if (known?.isOpen === true) return known
    const connection = new GrpcConnection(address, this.#url.tls, () => removeCloseListener())
    const removeCloseListener = this.lifetime.onClose(() => connection.destroy())
    this.#connections.set(formatAddress(address), connection)
    return connection
  }

  #headers(ms: number): Record<string, string> {
    const { login } = this.#url
    const now = client.getRequestDateTime()
    return {
      'grpc-timeout': `${ms}m`,
      'x-mq-protocol': 'v2',
      'x-mq-client-id': this.#name,
      'x-mq-request-id': randomUUID(),
      'x-mq-date-time': now,
      // Send the same language as the official client. Older proxies reject the value that stands for Node.js.
      'x-mq-language': 'HTTP',
      ...(login && {
        authorization: `MQv2-HMAC-SHA1 Credential=${login.accessKey}, SignedHeaders=x-mq-date-time, Signature=${client.sign(login.secret, now)}`,
      }),
    }
  }

  #failure(where: string, error: unknown): HeadraceError {
    if (HeadraceError.is(error)) return error
    // If a host name resolves to several addresses, the connection fails with a list of errors. Report the first error.
    const cause = fieldOf(error, 'cause') ?? error
    const message = errorMessage(fieldOf(fieldOf(cause, 'errors'), '0') ?? cause, 300).replace(/[.\s]+$/, '')
    const grpc = fieldOf(error, 'grpcStatus')
    if (grpc !== undefined) {
      const { login } = this.#url
      const redacted = login === undefined ? message : message.replaceAll(login.accessKey, '***')
      const code = grpc === grpcStatus.invalidArgument ? 'engine-refused' : 'engine-unavailable'
      return new HeadraceError(code, `${where} answers with gRPC status ${grpc}: ${redacted}.`, { details: { grpc } })
    }
    const hint = 'The url must point to the gRPC port of a proxy, and must enable TLS if the proxy requires TLS.'
    const tlsError = this.#url.tls === undefined ? null : tlsFailure(where, message)
    return tlsError ?? new HeadraceError('engine-unavailable', `${where} cannot be reached: ${message}. ${hint}`)
  }
}

/** Throws unless the status is OK. `operation` describes the call in error messages, for example "read the topic 'orders'". */
export function checkStatus(status: definition.Status | undefined, operation: string): void {
  const code = status?.getCode() ?? Code.CODE_UNSPECIFIED
  if (code === Code.OK) return
  const name = Object.entries(Code).find(([, value]) => value === code)?.[0] ?? `code ${code}`
  const options = { details: { rocketmq: name } }
  const failed = `RocketMQ could not ${operation} (${name})`
  // Leave out the server's error message, because it contains the access key.
  if (code === Code.UNAUTHORIZED)
    throw new HeadraceError(
      'engine-refused',
      `${failed}. Correct the access key and secret in the url, or the permissions of that key.`,
      options,
    )
  // RocketMQ also returns TOPIC_NOT_FOUND when the topic's brokers are unavailable, so this error may be transient.
  if (code === Code.TOPIC_NOT_FOUND)
    throw new HeadraceError(
      'engine-unavailable',
      `${failed}. Create the topic with mqadmin updateTopic and -a +message.type=FIFO, or start its broker.`,
      options,
    )
  const isRetryable = code >= Code.INTERNAL_ERROR || [Code.TOO_MANY_REQUESTS, Code.REQUEST_TIMEOUT, Code.CODE_UNSPECIFIED].includes(code)
  throw new HeadraceError(
    isRetryable ? 'engine-unavailable' : 'engine-failed',
    `${failed}: ${status?.getMessage().slice(0, 300) ?? 'no answer'}`,
    options,
  )
}

function endpointsOf(proxies: readonly Address[]): definition.Endpoints {
  const schemes: Record<number, definition.AddressScheme> = { 4: AddressScheme.IPV4, 6: AddressScheme.IPV6 }
  return new definition.Endpoints()
    .setScheme(schemes[isIP(proxies[0]?.host ?? '')] ?? AddressScheme.DOMAIN_NAME)
    .setAddressesList(proxies.map(({ host, port }) => new definition.Address().setHost(host).setPort(port)))
}

const proxiesOf = (queue: definition.MessageQueue): Address[] => queue.getBroker()?.getEndpoints()?.toObject().addressesList ?? []
