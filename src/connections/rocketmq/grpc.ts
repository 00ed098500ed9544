/**
 * One connection that carries calls of gRPC: one message there, any number back.
 * https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md
 *
 * The client's own channel takes no authority and no certificate, refuses an answer with a
 * message of 4 MiB, which a broker takes, and cannot end a call that is under way.
 */
import { type ClientHttp2Session, connect as connectHttp2, type IncomingHttpHeaders, type OutgoingHttpHeaders } from 'node:http2'
import { connect as connectTcp, type Socket } from 'node:net'
import { unescape as decoded } from 'node:querystring'
import { connect as connectTls } from 'node:tls'
import { serverName, type Tls, tlsOptions } from '../tls.ts'
import { type Address, addressOf } from '../../std/address.ts'

/** Before each message: whether it is compressed, and its length. */
const prefixBytes = 5
/** Of one answer: 32 messages of 4 MiB, and room to spare. */
const answerBytesMax = 160 * 1024 ** 2

export class GrpcConnection {
  readonly #socket: Socket
  readonly #session: ClientHttp2Session

  /** `ended` is called once, when it carries no call any more. */
  constructor(address: Address, tls: Tls | undefined, ended: () => void) {
    const socket =
      tls === undefined
        ? connectTcp(address)
        : connectTls(tlsOptions('RocketMQ', tls, { ...address, ...serverName(address.host), ALPNProtocols: ['h2'] }))
    this.#socket = socket
    // Calls hear of errors by themselves.
    socket.on('error', () => undefined).once('close', ended)
    const origin = `${tls === undefined ? 'http' : 'https'}://${addressOf(address)}`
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
      const fixed = { ':method': 'POST', ':path': path, 'content-type': 'application/grpc', 'te': 'trailers' }
      const stream = this.#session.request({ ...fixed, ...headers })
      const chunks: Buffer[] = []
      let bytes = 0
      let said: IncomingHttpHeaders = {}
      const hear = (more: IncomingHttpHeaders): void => {
        said = { ...said, ...more }
      }
      stream.on('response', hear).on('trailers', hear).on('error', reject)
      stream.on('data', (chunk: Buffer) => {
        chunks.push(chunk)
        bytes += chunk.length
        if (bytes > answerBytesMax) stream.destroy(new Error(`its answer has more than ${answerBytesMax} bytes`))
      })
      stream.on('close', () => {
        const messages = said['grpc-status'] === '0' ? messagesIn(Buffer.concat(chunks)) : null
        if (messages === null) reject(faultIn(said))
        else resolve(messages)
      })
      const prefix = Buffer.alloc(prefixBytes)
      prefix.writeUInt32BE(message.length, 1)
      stream.write(Buffer.concat([prefix, message]))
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

/** Null when they are not whole. */
function messagesIn(answer: Buffer): Buffer[] | null {
  const messages: Buffer[] = []
  let at = 0
  while (at + prefixBytes <= answer.length && answer[at] === 0) {
    const start = at + prefixBytes
    at = start + answer.readUInt32BE(at + 1)
    messages.push(answer.subarray(start, at))
  }
  return at === answer.length ? messages : null
}

function faultIn({ ':status': http = '200', 'grpc-status': status = '0', 'grpc-message': message = '' }: IncomingHttpHeaders): Error {
  if (status !== '0') return Object.assign(new Error(decoded(`${message}`)), { grpcStatus: Number(status) })
  return new Error(Number(http) === 200 ? 'the connection ended before the answer' : `HTTP status ${http}`)
}
