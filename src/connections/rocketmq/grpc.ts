/**
 * One connection that carries calls of gRPC: one message there, any number back.
 *
 * The client's own channel takes no authority and no certificate, refuses an answer with a
 * message of 4 MiB, which a broker takes, and cannot end a call that is under way.
 */
import { type ClientHttp2Session, connect as connectHttp2, type IncomingHttpHeaders, type OutgoingHttpHeaders } from 'node:http2'
import { connect as connectTcp, type Socket } from 'node:net'
import { connect as connectTls } from 'node:tls'
import { FrameDecoder, frame, grpcHeaders, grpcStatus, readStatus } from '../grpc.ts'
import { serverName, type Tls, tlsOptions } from '../tls.ts'
import { type Address, formatAddress } from '../../std/net/address.ts'

/** Of one answer: 32 messages of 4 MiB, and room to spare. */
const responseBytesMax = 160 * 1024 ** 2

export class GrpcConnection {
  readonly #socket: Socket
  readonly #session: ClientHttp2Session

  /** `onClose` is called once, when it carries no call any more. */
  constructor(address: Address, tls: Tls | undefined, onClose: () => void) {
    const socket =
      tls === undefined
        ? connectTcp(address)
        : connectTls(tlsOptions('RocketMQ', tls, { ...address, ...serverName(address.host), ALPNProtocols: ['h2'] }))
    this.#socket = socket
    // Calls hear of errors by themselves.
    socket.on('error', () => undefined).once('close', onClose)
    const origin = `${tls === undefined ? 'http' : 'https'}://${formatAddress(address)}`
    this.#session = connectHttp2(origin, { createConnection: () => socket }).on('error', () => undefined)
  }

  /** False once the server has said that it takes no further call, as it does when it stops. */
  get isOpen(): boolean {
    return !this.#session.closed && !this.#session.destroyed
  }

  /**
   * Has no time limit of its own: `destroy` ends it. An error of the server has `grpcStatus`.
   * A call that `isDuplex` stays open until its first answer: the server would end it without one.
   */
  call(path: string, headers: OutgoingHttpHeaders, message: Uint8Array, isDuplex: boolean): Promise<Buffer[]> {
    return new Promise((resolve, reject) => {
      const stream = this.#session.request({ ...grpcHeaders, ':path': path, ...headers })
      const chunks: Buffer[] = []
      let bytes = 0
      let responseHeaders: IncomingHttpHeaders = {}
      const collectHeaders = (more: IncomingHttpHeaders): void => {
        responseHeaders = { ...responseHeaders, ...more }
      }
      stream.on('response', collectHeaders).on('trailers', collectHeaders).on('error', reject)
      stream.on('data', (chunk: Buffer) => {
        chunks.push(chunk)
        bytes += chunk.length
        if (bytes > responseBytesMax) stream.destroy(new Error(`its answer has more than ${responseBytesMax} bytes`))
      })
      stream.on('close', () => {
        const messages = readStatus(responseHeaders)?.code === grpcStatus.ok ? decodeMessages(Buffer.concat(chunks)) : null
        if (messages === null) reject(errorFromHeaders(responseHeaders))
        else resolve(messages)
      })
      stream.write(frame(message))
      if (isDuplex) stream.once('data', () => stream.end()).once('end', () => stream.end())
      else stream.end()
    })
  }

  destroy(): void {
    this.#session.destroy()
    // The session would wait until a silent server has read what was written.
    this.#socket.destroy()
  }
}

/** Returns null unless the response consists of complete, uncompressed frames. */
function decodeMessages(response: Buffer): Buffer[] | null {
  const decoder = new FrameDecoder(responseBytesMax, Error)
  try {
    const messages = decoder.read(response)
    return decoder.isPartial ? null : messages
  } catch {
    return null
  }
}

function errorFromHeaders(headers: IncomingHttpHeaders): Error {
  const status = readStatus(headers)
  if (status !== null && status.code !== grpcStatus.ok) return Object.assign(new Error(status.message), { grpcStatus: status.code })
  const http = Number(headers[':status'] ?? 200)
  return new Error(http === 200 ? 'the connection ended before the answer' : `HTTP status ${http}`)
}
