/**
 * As much of a request and of its reply as commands and queries need. Those of Fastify
 * have it, and so have those of the short way (`edge/fast-path/fast-path.ts`): one code answers both.
 */
import type { IncomingHttpHeaders, ServerResponse } from 'node:http'
import type { Readable } from 'node:stream'
import type { FastifyBaseLogger } from 'fastify'

export interface Request {
  readonly method: string
  readonly url: string
  readonly raw: {
    readonly headers: IncomingHttpHeaders
    readonly httpVersionMajor: number
    /** The connection, or the stream in HTTP/2. Node removes it from a request that a pipeline has consumed. */
    readonly socket: { readonly destroyed: boolean } | null
  }
  readonly log: FastifyBaseLogger
}

/** A request that names a command or a query. */
export interface NamedRequest extends Request {
  readonly params: { readonly name: string }
  readonly query: unknown
  /** The bytes of one command, or a `BulkBody`. */
  readonly body: unknown
}

export interface Reply {
  readonly request: Request
  /** Node's own, where Node has the connection. */
  readonly raw?: ServerResponse
  code(status: number): Reply
  /** Each name once, in lower case. */
  header(name: string, value: string): Reply
  /** An error is answered as one that the route has thrown. */
  send(payload: string | Readable | Error): Reply
}
