/**
 * Serves the route of live queries.
 *
 * The hooks of the enclosing server may be what grants access, and they run only once for each request. So each access
 * check passes a copy of the request to the server. The copy ends as soon as its caller is identified, and its response
 * is discarded. If the copy does not get that far, the stream ends, and the client's next request decides.
 * The copy for an entry of a shared stream has the URL of that entry's query.
 */
import { AsyncResource } from 'node:async_hooks'
import { IncomingMessage, type Server, ServerResponse } from 'node:http'
import type { FastifyReply, FastifyRequest } from 'fastify'
import type { QueryMessage } from '../../link/contract.ts'
import { detach } from '../../std/async/detach.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest } from '../routes/named-request-type.ts'
import { endIfRefused } from './event-output.ts'

/** The maximum time that the hooks and `identify` may take for a copy. */
const checkMsMax = 30_000

/** If one of these headers is repeated, Node.js keeps the first value. */
const singleValued = new Set(['authorization', 'proxy-authorization', 'host', 'referer', 'user-agent'])

const checks = new WeakMap<object, PromiseWithResolvers<QueryMessage>>()

/**
 * Returns true if Headrace has repeated this request to check the access of a live query.
 *
 * ```ts
 * server.addHook('onRequest', async (request, reply) => {
 *   if (isAccessCheck(request)) return
 *   if (isOverLimit(request.ip)) return reply.code(429).send()
 * })
 * ```
 *
 * A rate limiter should not count it.
 */
export function isAccessCheck(request: { readonly raw: object }): boolean {
  return checks.has(request.raw)
}

export function watchQuery(edge: Edge, server: Server) {
  const context = new AsyncResource('headrace.watch')
  // A timer starts the checks. They must inherit no `AsyncLocalStorage` from the request that has started that timer, or from each other.
  const identify = (request: FastifyRequest, target?: string): Promise<QueryMessage> =>
    context.runInAsyncScope(() => Promise.resolve().then(() => identifyThroughHooks(server, copyOf(request, target))))
  return (request: NamedRequest, reply: FastifyReply): FastifyReply => {
    if (endIfRefused(reply)) return reply
    const check = checks.get(request.raw)
    if (check !== undefined) {
      check.resolve(edge.watchStreams.messageOf(request))
      // The `onSend` hooks must not run, because they renew sessions and set cookies that no client would receive.
      return reply.code(204).hijack()
    }
    edge.requests += 1
    // A response that waits behind another response on its connection has no socket yet, and is not closed with the connection.
    const connection = reply.raw.socket === null ? request.raw.socket : reply.raw
    detach(edge.watchStreams.open(request, reply, connection, (target) => identify(request, target)))
    return reply
  }
}

async function identifyThroughHooks(server: Server, copy: IncomingMessage): Promise<QueryMessage> {
  const check = Promise.withResolvers<QueryMessage>()
  // A response without a socket emits no events by itself, so a pipe would wait for it forever.
  const response = new ServerResponse(copy)
  const refusal = ({ statusCode } = response): HeadraceError =>
    new HeadraceError(statusCode === 401 ? 'caller-unknown' : statusCode === 403 ? 'caller-refused' : 'watch-outdated')
  response.write = () => true
  response.end = () => {
    check.reject(refusal())
    return ServerResponse.prototype.end.call(response, '', 'utf8') as ServerResponse
  }
  checks.set(copy, check)
  try {
    // Fastify may be mounted in another server, which then has checks of its own.
    const outermost = copy.socket.server ?? server
    outermost.emit('request', copy, response)
    return await withTimeout(check.promise, checkMsMax, () => Promise.reject(refusal()))
  } finally {
    copy.resume()
    response.emit('finish')
    response.emit('close')
  }
}

/** The copy has the real socket, and the headers as the client has sent them. Hooks may have changed `headers` since then. */
function copyOf({ raw: { socket, rawHeaders }, originalUrl }: FastifyRequest, target: string | undefined): IncomingMessage {
  const url = target === undefined ? originalUrl : originalUrl.replace(/[^/?]*\/*\?.*/, () => target)
  const fields = new Map<string, string[]>()
  for (let at = 0; at < rawHeaders.length; at += 2) {
    const name = (rawHeaders[at] as string).toLowerCase()
    fields.set(name, [...(fields.get(name) ?? []), rawHeaders[at + 1] as string])
  }
  const joined = ([name, values]: [string, string[]]): [string, string | undefined] => [
    name,
    singleValued.has(name) ? values[0] : values.join(name === 'cookie' ? '; ' : ', '),
  ]
  const version = { httpVersion: '1.1', httpVersionMajor: 1, httpVersionMinor: 1 }
  const copy = Object.assign(new IncomingMessage(socket), version, { method: 'GET', url, rawHeaders, complete: true })
  copy.headers = Object.fromEntries([...fields].map(joined))
  copy.headersDistinct = Object.fromEntries(fields)
  copy.push(null)
  return copy
}
