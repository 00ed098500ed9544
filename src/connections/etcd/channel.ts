/**
 * One HTTP/2 connection to one member, with its login. It has no time limits and repeats
 * nothing: `connection.ts` does that.
 *
 *   connecting ──> open ── retire() ──> retired ── its last user leaves ──> ended
 *        └──────────┴───── lost, or its owner closes ──────────────────────> ended
 *
 * What must hold: a channel that is retired sends nothing more, and every promise of a
 * channel that has ended is settled. All of them reject with a `Failure`.
 */
import { type ClientHttp2Session, type ClientHttp2Stream, connect, constants, type IncomingHttpHeaders } from 'node:http2'
import { connect as connectPlain, type Socket } from 'node:net'
import { connect as connectSecure } from 'node:tls'
import { deferred } from '../../std/async/deferred.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage, isInstance } from '../../std/errors/thrown.ts'
import { frame, grpcHeaders, grpcStatus, readStatus } from '../grpc.ts'
import { serverFailure, Failure, permanentFailure, connectionLostFailure, unreachableFailure } from './errors.ts'
import { logIn, type Request } from './requests.ts'
import type { Cluster, Member } from './url.ts'
import { createFrameDecoder, Message, messageBytesMax } from './protobuf.ts'

/** What Node may hold for the connection, in megabytes; past it, it refuses streams. */
const sessionMegabytesMax = (2 * messageBytesMax) / 2 ** 20

export interface Stream {
  /** Resolves at its end, with null when the status is OK. */
  readonly ended: Promise<Failure | null>
  cancel(): void
}

export class Channel {
  /** 'etcd at host:port'. */
  readonly where: string
  readonly #account: Cluster['account']
  /** With `hasleader`, a member that is cut off refuses at once and ends its watches, in place of keeping silent. */
  readonly #headers: Readonly<Record<string, string>>
  readonly #socket: Socket
  readonly #session: ClientHttp2Session
  readonly #opened = deferred<Failure | null>()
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
    // Node only parses this url: the socket is ours, so that it can be destroyed while it connects.
    this.#session = connect(`${tls === null ? 'http' : 'https'}://localhost`, {
      createConnection: () => socket,
      maxSessionMemory: sessionMegabytesMax,
    })
    const onBroken = (message: string): void => {
      this.#opened.resolve(unreachableFailure(this.where, message, tls !== null))
      this.#end()
    }
    // Only its settings tell how many streams the member takes at once; Node queues the others.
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

  /** Keeps the channel from ending by `retire` until what it returns is called. */
  retain(): () => void {
    this.#users += 1
    return () => {
      this.#users -= 1
      if (this.#isRetired) this.retire()
    }
  }

  /** Answers that are on their way may still come. */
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

  /** Runs `use` when the channel is open, with the token of its login; null where there is none. */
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

  /** One request, and its one answer. */
  async request<Response>(request: Request<Response>, token: string | null): Promise<Response> {
    const responses: Response[] = []
    const failure = await this.#send(request, token, 'end', (response) => responses.splice(0, 1, response)).ended
    if (failure !== null) throw failure
    if (responses.length === 0) throw connectionLostFailure(this.where)
    return responses[0] as Response
  }

  /** One request, and answers until the stream ends. */
  listen<Response>(request: Request<Response>, token: string | null, onResponse: (response: Response) => void): Stream {
    return this.#send(request, token, 'write', onResponse)
  }

  /** For an error that etcd has put into an answer. */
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
      // So that a password can be given to the programs before etcd asks for one.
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
    const ended = deferred<Failure | null>()
    const cancel = (): void => stream.close(constants.NGHTTP2_CANCEL)
    const end = (failure: Failure | null): void => {
      ended.resolve(failure)
      if (failure !== null || sendMethod === 'write') cancel()
    }
    let trailers: IncomingHttpHeaders = {}
    stream.on('response', (headers) => {
      trailers = headers
      const status = Number(headers[':status'])
      // A proxy in front answers 5xx for a member that is away.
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
    // The trailers may be told before the last piece.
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
