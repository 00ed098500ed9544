/**
 * The table of routes, and what is the same for all of them: body parsers, the
 * form of error answers, and 405 for a method that a path does not have.
 */
import type { Socket } from 'node:net'
import type { FastifyInstance, FastifyReply, FastifyRequest, HTTPMethods, RouteHandlerMethod } from 'fastify'
import { withoutHealth } from '../../app/openapi/document.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown.ts'
import { jsonMediaType } from './responses.ts'
import { postCommand } from './commands.ts'
import { addAuthenticatedPost } from '../admission/authenticate.ts'
import { Edge } from '../edge.ts'
import type { Reply, Request } from './request-reply.ts'
import { getLivez, getMetrics, getReadyz } from './health.ts'
import { StreamingBulkBody, ndjsonMediaType } from '../bulk/request-body.ts'
import type { EdgeLimits } from '../options.ts'
import { getOutcome } from './outcomes.ts'
import { resolvePrefix, withServerVariables } from './prefix.ts'
import { foreignProblem, knownError, problemOf, reportProblem, sendProblem } from './problem-document.ts'
import { getQuery } from './queries.ts'
import type { ServedApp } from '../contract.ts'

export interface RouteDependencies {
  readonly served: ServedApp
  readonly limits: EdgeLimits
  /** Sockets that a bulk request is read from, for the server's own time limits. */
  readonly bulkSockets: WeakSet<Socket>
  /** Whether the root of the prefix is ours, and tells what there is. */
  readonly index: boolean
  /** Whether only callers are answered here, since operators have a port of their own. */
  readonly callersOnly: boolean
  /** Whether unknown paths under the prefix are ours to answer. */
  readonly notFound: boolean
}

/** Registers all routes on an instance of their own. */
export function registerRoutes(
  fastify: FastifyInstance,
  { served, limits, bulkSockets, index, callersOnly, notFound }: RouteDependencies,
): Edge {
  const edge = new Edge({ served, limits, server: fastify.server, log: fastify.log, prefix: fastify.prefix.replace(/\/$/, '') })
  served.counts(() => edge.metricsJson())
  fastify.addHook('preClose', async () => edge.drain())
  addBodyParsers(fastify, edge, bulkSockets)
  fastify.setErrorHandler(handleKnownErrors)
  if (notFound) refuseUnknownRoutes(fastify)

  addAuthenticatedPost(fastify, '/commands/:name', edge, postCommand)
  refuseOtherMethods(fastify, '/commands/:name', ['POST'])
  addGetRoute(fastify, '/outcomes/:command/*', withRequestCount(edge, getOutcome(edge)))
  addGetRoute(fastify, '/queries/:name', withRequestCount(edge, getQuery(edge)))
  if (callersOnly) return edge
  registerOperatorRoutes(fastify, edge, 'beside callers')
  if (index) addGetRoute(fastify, '/', getIndex(edge))
  return edge
}

/** Where operators are answered: under the prefix of the callers, on a port of their own too, or only there. */
type OperatorRouteMode = 'beside callers' | 'apart too' | 'only apart'

/** Probes, metrics and the description. */
export function registerOperatorRoutes(fastify: FastifyInstance, edge: Edge, mode: OperatorRouteMode): void {
  addGetRoute(fastify, '/livez', getLivez(edge))
  addGetRoute(fastify, '/readyz', getReadyz(edge))
  addGetRoute(fastify, '/metrics', getMetrics(edge))
  addGetRoute(fastify, '/openapi.json', getOpenApi(edge, mode))
}

function addGetRoute(fastify: FastifyInstance, url: string, handler: unknown): void {
  fastify.get(url, { exposeHeadRoute: true }, handler as RouteHandlerMethod)
  refuseOtherMethods(fastify, url, ['GET', 'HEAD'])
}

/** 404, where no parser is: Fastify would read the body of a request for an unknown path, whoever sends it. */
export function refuseUnknownRoutes(fastify: FastifyInstance): void {
  fastify.register(async (scope) => {
    scope.removeAllContentTypeParsers()
    scope.setNotFoundHandler(handleNotFound)
  })
}

/** The requests of callers are counted, commands at their door; those of operators and balancers are not. */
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
        // Read further only when the command is not refused.
        done(null, body)
      } catch (error) {
        done(error as Error)
      }
    },
  )
  fastify.addContentTypeParser(ndjsonMediaType, (request, stream, done) => {
    try {
      refuseEncoded(request)
      done(null, new StreamingBulkBody(stream, request.raw, bulkSockets))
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

function handleKnownErrors(error: unknown, request: Request, reply: Reply): void {
  // A stream whose client went before its first byte: nothing has failed, and nobody is there to hear.
  if (fieldOf(error, 'code') === 'ERR_STREAM_PREMATURE_CLOSE' && reply.raw?.req.socket.destroyed === true) return
  const known = knownError(error)
  // What a hook of the server around us threw is for its own error handler.
  if (known === undefined) throw error
  sendProblem(reply, reportProblem(known, request.log, 'a request failed', { method: request.method, url: request.url }))
}

/** The last word in a server of our own: whatever is not known is a defect, unless it carries a status for the caller. */
export function handleAllErrors(error: unknown, request: Request, reply: Reply | FastifyReply): void {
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

/** 405 with Allow, and an answer to OPTIONS, before any body is read. */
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
