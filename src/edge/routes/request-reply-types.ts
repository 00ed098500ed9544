/**
 * The parts of a request and a reply that the command and query routes need. Both Fastify and the fast path
 * (`edge/fast-path/fast-path.ts`) implement these interfaces, so the same route code serves both.
 */
import type { IncomingHttpHeaders, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { Readable } from 'node:stream'
import type { FastifyBaseLogger } from 'fastify'

export interface Request {
  readonly method: string
  readonly url: string
  readonly raw: {
    readonly headers: IncomingHttpHeaders
    readonly httpVersionMajor: number
    /** The connection, or the stream in HTTP/2. Node sets it to null after a stream pipeline has consumed the request. */
    readonly socket: { readonly destroyed: boolean } | null
  }
  readonly log: FastifyBaseLogger
  /** Undefined on the fast path, where `log` is the server's logger. */
  readonly server?: { readonly log: FastifyBaseLogger }
}

export interface NamedRequest extends Request {
  readonly params: { readonly name: string }
  readonly query: unknown
  /** The bytes of a single command, or a `BulkBody` for a bulk request. */
  readonly body: unknown
}

export interface Reply {
  readonly request: Request
  /** Undefined on the fast path. */
  readonly raw?: ServerResponse
  code(status: number): Reply
  /** Sets a response header. The name must be in lower case, and each header may be set only once. */
  header(name: string, value: string): Reply
  /** Sends the response. An `Error` payload is handled as if the route had thrown it. */
  send(payload: string | Readable | Error): Reply
  /** Only on the fast path: sends the head of a chunked response. The caller writes the chunks to the socket, and closes it. */
  startChunked?(): Socket
}

/** The socket or the response object that carries a long response. */
export interface Connection {
  on(event: 'close', listener: () => void): unknown
  off(event: 'close', listener: () => void): unknown
  destroy(): unknown
}
