/**
 * Serves the console, whose pages are in `src/tools/console`.
 *
 *   GET  /console/                  the page, and next to it its script, style sheet and icon
 *   POST /console/api/ticket        for `headrace console` (see `admin/console-access.ts`)
 *   POST /console/api/session
 *   GET  /console/api/app
 *   GET  /console/api/openapi.json
 *   POST /console/api/call          see call-route.ts
 *        /console/api/…             every admin route
 */
import type { FastifyInstance, FastifyPluginAsync, FastifyReply, RouteOptions } from 'fastify'
import { ConsoleAccess } from '../../operate/admin/console-access.ts'
import { version } from '../../process/package-info.ts'
import type { Edge } from '../edge.ts'
import { addAdminRoutes } from '../routes/admin.ts'
import { jsonMediaType } from '../routes/responses.ts'
import { urlOf } from '../server/address.ts'
import { callRoute } from './call-route.ts'
import type { ConsoleApp } from './contract.ts'
import { consoleFiles } from './files.cjs'

export interface ConsoleDependencies {
  readonly edge: Edge
  /** The server that receives the clients' requests. */
  readonly callers: FastifyInstance
  readonly token: string | undefined
  /** True in the user's own server. Without a token, requests for other host names then reach the user's routes instead of a refusal. */
  readonly isUsersServer?: boolean
}

const loopbackHost = /^(?:localhost|127(?:\.\d+){3}|\[::1\])(?::\d+)?$/i

const responseHeaders = {
  'cache-control': 'no-store',
  'content-security-policy':
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
  'cross-origin-resource-policy': 'same-origin',
  'referrer-policy': 'same-origin',
  'x-content-type-options': 'nosniff',
}

const mediaTypes = {
  'index.html': 'text/html; charset=utf-8',
  'console.js': 'text/javascript; charset=utf-8',
  'console.css': 'text/css; charset=utf-8',
  'icon.svg': 'image/svg+xml',
}

/** Throws 'option-invalid' if the token is too short. */
export const consoleRoutes: FastifyPluginAsync<ConsoleDependencies> = async (fastify, dependencies) => {
  const access = new ConsoleAccess(fastify, dependencies.token)
  const routes = async (scope: FastifyInstance): Promise<void> => {
    if (dependencies.isUsersServer === true && dependencies.token === undefined)
      scope.addHook('onRoute', (route) => void Object.assign(route, { constraints: { host: loopbackHost } }))
    scope.addHook('onRoute', sendJsonAsText)
    scope.addHook('onRequest', async (request, reply) => {
      reply.headers(responseHeaders)
      access.checkPageAccess(request)
    })
    addFileRoutes(scope)
    scope.post('/api/ticket', async (request) => ({ ticket: access.ticketFor(request) }))
    scope.post('/api/session', async (request) => ({ session: access.sessionFor(request) }))
    scope.register(async (api) => addDataRoutes(api, access, dependencies), { prefix: '/api' })
  }
  // This pattern matches only /console. Fastify refuses two equal plain paths, but prefers a plain path to a pattern. So a route of the
  // user's server with the same path keeps working. A pattern for the whole segment would collide with the user's own patterns.
  fastify.register(routes, { prefix: '/consol:headraceConsole(^e$)' })
}

/** Makes a route serialize its own result, because a `preSerialization` hook of the user's server could change an object. */
function sendJsonAsText(route: RouteOptions): void {
  const { handler } = route
  route.handler = async function (request, reply) {
    // A handler that has sent its response returns the reply, which resolves with nothing.
    const result = await handler.call(this, request, reply)
    return result === undefined ? reply : reply.header('content-type', jsonMediaType).send(JSON.stringify(result))
  }
}

function addFileRoutes(fastify: FastifyInstance): void {
  const send = (reply: FastifyReply, name: keyof typeof mediaTypes): FastifyReply =>
    reply.header('content-type', mediaTypes[name]).send(consoleFiles()[name])
  // The page refers to its files by relative paths, which need the slash.
  fastify.get('/', ({ url }, reply) => (/^[^?]*\/(\?|$)/.test(url) ? send(reply, 'index.html') : reply.redirect('console/')))
  for (const name of ['console.js', 'console.css', 'icon.svg'] as const) fastify.get(`/${name}`, (_request, reply) => send(reply, name))
}

function addDataRoutes(fastify: FastifyInstance, access: ConsoleAccess, { edge, callers }: ConsoleDependencies): void {
  fastify.addHook('onRequest', async (request) => access.checkSession(request))
  fastify.get('/app', async (): Promise<ConsoleApp> => {
    const { name, commands, queries, identity } = await edge.link.describe()
    const callersUrl = callers.server === fastify.server ? null : `${urlOf(callers.server) ?? ''}${edge.prefix}`
    return { name, version, commands, queries, identityHeaders: identity?.headers ?? [], callersUrl }
  })
  fastify.get('/openapi.json', async (_request, reply) =>
    reply.header('content-type', jsonMediaType).send(await edge.link.operations.openapi('')),
  )
  fastify.register(callRoute, { edge, callers })
  addAdminRoutes(fastify, { link: edge.link, edge, callers: callers.server })
}
