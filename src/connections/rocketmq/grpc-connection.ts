/**
 * A connection for gRPC calls. Each call sends one request message, and receives any number of response messages.
 *
 * The channel of the RocketMQ client library is not used, for three reasons. It accepts neither a certificate authority
 * nor a client certificate. It rejects a response that contains a 4 MiB message, although brokers accept such messages.
 * And it cannot cancel a call in flight.
 */
import { type ClientHttp2Session, connect as connectHttp2, type IncomingHttpHeaders, type OutgoingHttpHeaders } from 'node:http2'
import { connect as connectTcp, type Socket } from 'node:net'
import { connect as connectTls } from 'node:tls'
import { FrameDecoder, frame, grpcHeaders, grpcStatus, readStatus } from '../grpc.ts'
import { serverName, type Tls, tlsOptions } from '../tls.ts'
import { type Address, formatAddress } from '../../std/net/address.ts'

/** Allows for 32 messages of 4 MiB each, plus a margin. */
const responseBytesMax = 160 * 1024 ** 2

export class GrpcConnection {
  readonly #socket: Socket
  readonly #session: ClientHttp2Session

  /** `onClose` is called once, when the socket has closed and no more calls can be in flight. */
  constructor(address: Address, tls: Tls | undefined, onClose: () => void) {
    const socket =
      tls === undefined
        ? connectTcp(address)
        : connectTls(tlsOptions('RocketMQ', tls, { ...address, ...serverName(address.host), ALPNProtocols: ['h2'] }))
    this.#socket = socket
    // Socket errors can be ignored here, because each call receives the error on its own stream.
    socket.on('error', () => undefined).once('close', onClose)
    const origin = `${tls === undefined ? 'http' : 'https'}://${formatAddress(address)}`
    this.#session = connectHttp2(origin, { createConnection: () => socket }).on('error', () => undefined)
  }

  /** False once the server has announced that it accepts no more calls, for example during its shutdown. */
  get isOpen(): boolean {
    return !this.#session.closed && !this.#session.destroyed
  }

  /**
   * Makes one gRPC call. The call has no timeout, so use `destroy` to cancel it. An error from the server has a
   * `grpcStatus` property.
   *
   * If `isDuplex` is true, the request stream stays open until the first response arrives. Otherwise the server would
   * end the call without responding.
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
    // Destroy the socket too. The HTTP/2 session alone would wait until an unresponsive server has read all data that was written.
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
