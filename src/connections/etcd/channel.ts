/**
 * A channel is one HTTP/2 connection to one etcd member, together with its login token. It has no timeouts and no
 * retries, because `connection.ts` implements those.
 *
 *   connecting ──> open ── retire() ──> retired ── last user releases it ──> ended
 *        └──────────┴───── connection lost, or `EtcdConnection` closed ────> ended
 *
 * Invariants:
 * - A retired channel sends no new requests.
 * - When a channel has ended, all of its promises are settled.
 * - Every rejection is a `Failure`.
 */
import { type ClientHttp2Session, type ClientHttp2Stream, connect, constants, type IncomingHttpHeaders } from 'node:http2'
import { connect as connectPlain, type Socket } from 'node:net'
import { connect as connectSecure } from 'node:tls'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage, isInstance } from '../../std/errors/thrown-values.ts'
import { frame, grpcHeaders, grpcStatus, readStatus } from '../grpc.ts'
import { serverFailure, Failure, permanentFailure, connectionLostFailure, unreachableFailure } from './errors.ts'
import { logIn, type Request } from './requests.ts'
import type { Cluster, Member } from './url.ts'
import { createFrameDecoder, Message, messageBytesMax } from './protobuf.ts'

/** Above this limit, Node.js refuses new streams. */
const sessionMegabytesMax = (2 * messageBytesMax) / 2 ** 20

export interface Stream {
  /** Resolves when the stream ends: with null if the gRPC status is OK, and otherwise with the failure. */
  readonly ended: Promise<Failure | null>
  cancel(): void
}

export class Channel {
  /** The member's name in error messages, in the form 'etcd at host:port'. */
  readonly where: string
  readonly #account: Cluster['account']
  /** With `hasleader`, a member that is cut off from the cluster refuses requests and cancels its watches, instead of hanging. */
  readonly #headers: Readonly<Record<string, string>>
  readonly #socket: Socket
  readonly #session: ClientHttp2Session
  readonly #opened = Promise.withResolvers<Failure | null>()
  readonly #removeCloseListener: () => void
  #token: Promise<string | null> | null = null
  #users = 0
  #isRetired = false

  constructor(member: Member, account: Cluster['account'], owner: Lifetime) {
    const { host, port, address, tls } = member
    this.where = `etcd at ${address}`
    this.#account = account
    const socket = tls === null ? connectPlain(port, host) : connectSecure(tls)
    this.#socket = socket
    // Node.js only parses this URL and does not connect to it. We supply our own socket, so that we can destroy it while it is
    // still connecting.
    this.#session = connect(`${tls === null ? 'http' : 'https'}://localhost`, {
      createConnection: () => socket,
      maxSessionMemory: sessionMegabytesMax,
    })
    const onBroken = (message: string): void => {
      this.#opened.resolve(unreachableFailure(this.where, message, tls !== null))
      this.#end()
    }
    // Wait for the etcd server's HTTP/2 settings, because only they state how many concurrent streams it accepts. Node.js queues
    // the streams beyond that limit.
    this.#session.once('remoteSettings', () => this.#opened.resolve(null))
    this.#session.on('goaway', () => this.retire())
    for (const each of [socket, this.#session]) {
      each.on('error', (error: unknown) => onBroken(errorMessage(error)))
      each.on('close', () => onBroken('it closed the connection'))
    }
    this.#headers = { ...grpcHeaders, ':authority': address, 'hasleader': 'true' }
    this.#removeCloseListener = owner.onClose(() => this.#end())
  }

  get isRetired(): boolean {
    return this.#isRetired
  }

  /** Keeps the channel open until the returned function is called, even if it is retired in the meantime. */
  retain(): () => void {
    this.#users += 1
    return () => {
      this.#users -= 1
      if (this.#isRetired) this.retire()
    }
  }

  /** Responses to requests in flight can still arrive. */
  retire(): void {
    this.#isRetired = true
    if (this.#users === 0) this.#end()
  }

  #end(): void {
    this.#removeCloseListener()
    this.#isRetired = true
    this.#opened.resolve(connectionLostFailure(this.where))
    this.#session.destroy()
    this.#socket.destroy()
  }

  /** Calls `use` once the channel is open and logged in. The token is null if no login is needed. */
  async withToken<T>(use: (token: string | null) => Promise<T>): Promise<T> {
    this.#token ??= this.#logIn()
    const login = this.#token
    const clearToken = (): void => {
      if (this.#token === login) this.#token = null
    }
    const token = await login.catch((failure: unknown) => {
      clearToken()
      throw failure
    })
    if (this.#isRetired) throw connectionLostFailure(this.where)
    try {
      return await use(token)
    } catch (failure) {
      if (isInstance(failure, Failure) && failure.reason === 'token-expired') clearToken()
      throw failure
    }
  }

  async request<Response>(request: Request<Response>, token: string | null): Promise<Response> {
    const responses: Response[] = []
    const failure = await this.#send(request, token, 'end', (response) => responses.splice(0, 1, response)).ended
    if (failure !== null) throw failure
    if (responses.length === 0) throw connectionLostFailure(this.where)
    return responses[0] as Response
  }

  /** Sends one request, and calls `onResponse` for each response until the stream ends. */
  listen<Response>(request: Request<Response>, token: string | null, onResponse: (response: Response) => void): Stream {
    return this.#send(request, token, 'write', onResponse)
  }

  /** Creates the `Failure` for an error that etcd reported inside a response message. */
  refusal(message: string): Failure {
    return serverFailure(this.where, grpcStatus.unknown, message, this.#account !== null)
  }

  async #logIn(): Promise<string | null> {
    const failure = await this.#opened.promise
    if (failure !== null) throw failure
    if (this.#account === null) return null
    try {
      return await this.request(logIn(this.#account.user, this.#account.password), null)
    } catch (refusal) {
      // Continue without a token if authentication is disabled. This lets operators configure a password in the clients before
      // they enable authentication in etcd.
      if (isInstance(refusal, Failure) && refusal.reason === 'auth-disabled') return null
      throw refusal
    }
  }

  #send<Response>(
    request: Request<Response>,
    token: string | null,
    sendMethod: 'end' | 'write',
    onResponse: (response: Response) => void,
  ): Stream {
    let stream: ClientHttp2Stream
    try {
      stream = this.#session.request({ ...this.#headers, ':path': request.path, ...(token === null ? {} : { token }) })
    } catch {
      this.retire()
      return { ended: Promise.resolve(connectionLostFailure(this.where)), cancel: () => {} }
    }
    const ended = Promise.withResolvers<Failure | null>()
    const cancel = (): void => stream.close(constants.NGHTTP2_CANCEL)
    const end = (failure: Failure | null): void => {
      ended.resolve(failure)
      if (failure !== null || sendMethod === 'write') cancel()
    }
    let trailers: IncomingHttpHeaders = {}
    stream.on('response', (headers) => {
      trailers = headers
      const status = Number(headers[':status'])
      // A proxy in front of etcd responds with a 5xx status if the member is unavailable.
      if (status >= 500) end(connectionLostFailure(this.where))
      else if (status !== 200)
        end(permanentFailure(this.where, `it responded with HTTP ${status}. Check that its url points to the client port of etcd`))
    })
    stream.on('trailers', (headers: IncomingHttpHeaders) => {
      trailers = headers
    })
    const frames = createFrameDecoder()
    stream.on('data', (chunk: Buffer) => {
      try {
        for (const message of frames.read(chunk)) onResponse(request.read(new Message(message)))
      } catch (error) {
        end(permanentFailure(this.where, errorMessage(error)))
      }
    })
    // Read the status only at the end of the stream, because Node.js may emit the trailers before the last data chunk.
    stream.on('end', () => {
      const status = readStatus(trailers)
      if (status === null) return
      end(status.code === grpcStatus.ok ? null : serverFailure(this.where, status.code, status.message, this.#account !== null))
    })
    stream.on('error', () => {})
    stream.on('close', () => {
      if (!stream.readableEnded || trailers['grpc-status'] === undefined) ended.resolve(connectionLostFailure(this.where))
    })
    stream[sendMethod](frame(request.body))
    return { ended: ended.promise, cancel }
  }
}
