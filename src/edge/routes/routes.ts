/**
 * Registers the HTTP routes and the behaviour that they share: body parsers, the format of error responses, and 405 for
 * a method that a path does not support.
 */
import type { Socket } from 'node:net'
import type { FastifyInstance, FastifyReply, FastifyRequest, HTTPMethods, RouteHandlerMethod, RouteShorthandOptions } from 'fastify'
import { withoutHealth } from '../../app/openapi/document.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown-values.ts'
import { jsonMediaType } from './responses.ts'
import { postCommand } from './commands.ts'
import { addAuthenticatedPost } from '../admission/authenticate.ts'
import { takeOverResponse } from '../watch/event-output.ts'
import { watchQuery } from '../watch/route.ts'
import { wantsEvents } from './event-stream-format.ts'
import { Edge } from '../edge.ts'
import { getLivez, getMetrics, getReadyz } from './health.ts'
import { BulkBody, ndjsonMediaType } from '../bulk/bulk-body.ts'
import type { EdgeLimits } from '../options.ts'
import { getOutcome } from './outcomes.ts'
import { resolvePrefix, withServerVariables } from './prefix.ts'
import { foreignProblem, knownError, problemOf, reportProblem, sendProblem } from './problem-document.ts'
import { getQuery } from './queries.ts'
import type { ServedApp } from '../../process/served-app-contract.ts'
import type { LimitedServer } from '../server/connection-limit.ts'

export interface RouteDependencies {
  readonly served: ServedApp
  readonly limits: EdgeLimits
  /** Default: the `maxConnections` of the user's server. */
  readonly connectionLimit?: LimitedServer
  /** The sockets from which a bulk request is being read. The server exempts them from its request timeout. */
  readonly bulkSockets: WeakSet<Socket>
  /** True if Headrace serves an index of its routes at the root of the prefix. */
  readonly index: boolean
  /** True if the operator routes are left out, because operators have a separate port. */
  readonly callersOnly: boolean
  /** True if Headrace sends the 404 responses for unknown paths under the prefix. */
  readonly notFound: boolean
}

/** `fastify` must be an encapsulated instance that serves no other routes. */
export function registerRoutes(
  fastify: FastifyInstance,
  { served, limits, connectionLimit, bulkSockets, index, callersOnly, notFound }: RouteDependencies,
): Edge {
  const edge = new Edge({
    served,
    limits,
    server: connectionLimit ?? fastify.server,
    log: fastify.log,
    prefix: fastify.prefix.replace(/\/$/, ''),
  })
  served.counts(() => edge.metricsJson())
  fastify.addHook('preClose', async () => edge.drain())
  addBodyParsers(fastify, edge, bulkSockets)
  fastify.setErrorHandler(handleKnownErrors)
  if (notFound) refuseUnknownRoutes(fastify)

  addAuthenticatedPost(fastify, '/commands/:name', edge, postCommand)
  refuseOtherMethods(fastify, '/commands/:name', ['POST'])
  addGetRoute(fastify, '/outcomes/:command/*', withRequestCount(edge, getOutcome(edge)))
  const [runQuery, watch] = [withRequestCount(edge, getQuery(edge)), watchQuery(edge, fastify.server)]
  const runOrWatch = (request: never, reply: FastifyReply) => (wantsEvents(reply.request.raw) ? watch : runQuery)(request, reply)
  addGetRoute(fastify, '/queries/:name', runOrWatch, { onSend: takeOverResponse })
  if (callersOnly) return edge
  registerOperatorRoutes(fastify, edge, 'beside callers')
  if (index) addGetRoute(fastify, '/', getIndex(edge))
  return edge
}

/**
 * Where the operator routes are served. 'beside callers': under the same prefix as the client routes. 'apart too':
 * additionally on a separate port. 'only apart': only on a separate port.
 */
type OperatorRouteMode = 'beside callers' | 'apart too' | 'only apart'

export function registerOperatorRoutes(fastify: FastifyInstance, edge: Edge, mode: OperatorRouteMode): void {
  addGetRoute(fastify, '/livez', getLivez(edge))
  addGetRoute(fastify, '/readyz', getReadyz(edge))
  addGetRoute(fastify, '/metrics', getMetrics(edge))
  addGetRoute(fastify, '/openapi.json', getOpenApi(edge, mode))
}

function addGetRoute(fastify: FastifyInstance, url: string, handler: unknown, options: RouteShorthandOptions = {}): void {
  fastify.get(url, { ...options, exposeHeadRoute: true }, handler as RouteHandlerMethod)
  refuseOtherMethods(fastify, url, ['GET', 'HEAD'])
}

/** The 404 comes from a scope without body parsers. Otherwise Fastify would read the body, even of an unauthenticated client. */
export function refuseUnknownRoutes(fastify: FastifyInstance): void {
  fastify.register(async (scope) => {
    scope.removeAllContentTypeParsers()
    scope.setNotFoundHandler(handleNotFound)
  })
}

/** Commands are counted during authentication instead. Requests from operators and load balancers are not counted. */
function withRequestCount(edge: Edge, handler: (request: never, reply: FastifyReply) => unknown) {
  return (request: never, reply: FastifyReply): unknown => {
    edge.requests += 1
    return handler(request, reply)
  }
}

function addBodyParsers(fastify: FastifyInstance, edge: Edge, bulkSockets: WeakSet<Socket>): void {
  fastify.removeAllContentTypeParsers()
  fastify.addContentTypeParser(
    'application/json',
    { parseAs: 'buffer', bodyLimit: edge.limits.bodyBytesMax },
    (request, body: Buffer, done) => {
      try {
        refuseEncoded(request)
        if (body.length === 0) throw new HeadraceError('body-missing')
        // Pass the body on as bytes. It is parsed later, and only if the command has not been refused by then.
        done(null, body)
      } catch (error) {
        done(error as Error)
      }
    },
  )
  fastify.addContentTypeParser(ndjsonMediaType, (request, stream, done) => {
    try {
      refuseEncoded(request)
      done(null, new BulkBody(stream, request.raw, bulkSockets))
    } catch (error) {
      done(error as Error)
    }
  })
}

function refuseEncoded({ headers }: FastifyRequest): void {
  const encoding = headers['content-encoding']
  if (encoding?.split(',').some((coding) => !/^(?:identity)?$/i.test(coding.trim())) === true)
    throw new HeadraceError('media-type-unsupported', 'Send the body without Content-Encoding: compressed bodies are not read.')
}

function handleKnownErrors(error: unknown, request: FastifyRequest, reply: FastifyReply): void {
  // The client disconnected before the first byte of a streamed response. This is not a failure, and nobody is left to
  // respond to.
  if (fieldOf(error, 'code') === 'ERR_STREAM_PREMATURE_CLOSE' && reply.raw.req.socket.destroyed === true) return
  const known = knownError(error)
  // Rethrow errors from the hooks of the user's server, so that the user's error handler receives them.
  if (known === undefined) throw error
  const { method, url, log, server } = request
  sendProblem(reply, reportProblem(known, log, 'a request failed', { method, url }, server.log))
}

/** For a server that Headrace created. An unknown error is treated as a bug, unless it carries a 4xx status. */
export function handleAllErrors(error: unknown, request: FastifyRequest, reply: FastifyReply): void {
  const statusCode = fieldOf(error, 'statusCode')
  if (knownError(error) === undefined && typeof statusCode === 'number' && statusCode >= 400 && statusCode < 500) {
    sendProblem(reply, foreignProblem({ statusCode, message: errorMessage(error) }))
    return
  }
  handleKnownErrors(knownError(error) ?? new HeadraceError('internal', undefined, { cause: error }), request, reply)
}

function handleNotFound(request: FastifyRequest, reply: FastifyReply): void {
  sendProblem(
    reply,
    problemOf(
      new HeadraceError(
        'route-unknown',
        `There is no route ${request.method} ${JSON.stringify(pathOf(request.url).slice(0, 128))}. The app's OpenAPI document lists its routes.`,
      ),
    ),
  )
}

function pathOf(url: string): string {
  const query = url.indexOf('?')
  return query < 0 ? url : url.slice(0, query)
}

/** The 405, or the 204 for OPTIONS, is sent before the body is read. */
function refuseOtherMethods(fastify: FastifyInstance, url: string, allowed: readonly string[]): void {
  const allow = allowed.join(', ')
  fastify.route({
    method: fastify.supportedMethods.filter((method) => !allowed.includes(method)) as HTTPMethods[],
    url,
    onRequest: async (request, reply) => {
      reply.header('allow', allow)
      if (request.method === 'OPTIONS') return reply.code(204).send()
      return sendProblem(reply, problemOf(new HeadraceError('method-not-allowed', `${request.method} is not allowed here. Use ${allow}.`)))
    },
    handler: () => {},
  })
}

function getOpenApi(edge: Edge, mode: OperatorRouteMode) {
  return async ({ url }: FastifyRequest, reply: FastifyReply): Promise<string> => {
    const text = await edge.link.operations.openapi(mode === 'beside callers' ? resolvePrefix(edge.prefix, url, 1) : edge.prefix)
    reply.header('content-type', jsonMediaType)
    if (mode === 'beside callers') return text
    return withServerVariables(mode === 'only apart' ? withoutHealth(text) : text, edge.prefix)
  }
}

function getIndex(edge: Edge) {
  return async ({ url }: FastifyRequest, reply: FastifyReply): Promise<string> => {
    const prefix = resolvePrefix(edge.prefix, url, 0)
    const { name, commands, queries } = await edge.describe()
    reply.header('content-type', jsonMediaType)
    const document = {
      app: name,
      commands: commands.map((command) => `POST ${prefix}/commands/${command}`),
      outcomes: `GET ${prefix}/outcomes/{command}/{id}`,
      queries: queries.map((query) => `GET ${prefix}/queries/${query}`),
      health: [`GET ${prefix}/livez`, `GET ${prefix}/readyz`, `GET ${prefix}/metrics`],
      description: `GET ${prefix}/openapi.json`,
    }
    return `${JSON.stringify(document, null, 2)}\n`
  }
}
