/**
 * Routes for the operators of a node: status, commands, dead letters, follow-ups, blocked keys and nodes.
 *
 *   await fastify.register(adminRoutes, { link, edge, prefix: '/admin' })
 *
 *   GET  /admin/status
 *   GET  /admin/doctor                              current problems, causes first; 200 even if there are problems
 *   GET  /admin/commands                            the latest commands (see history-routes.ts)
 *   GET  /admin/activity                            (see history-routes.ts)
 *   GET  /admin/attention                           what waits for an operator (see attention-routes.ts)
 *   POST /admin/attention
 *   GET  /admin/dead-letters?after=0&limit=100
 *   GET  /admin/dead-letters/:position
 *   POST /admin/dead-letters/:position/redrive      if the id was reused, drops the letter and reports that
 *   POST /admin/dead-letters/:position/drop
 *   POST /admin/dead-letters/redrive                redrives many dead letters (see redrive-route.ts)
 *   GET  /admin/dead-events?after=0&limit=100       events that were set aside
 *   POST /admin/dead-events/:position/redrive
 *   POST /admin/dead-events/:position/drop
 *   GET  /admin/follow-ups                          with further routes below this path (see follow-up-routes.ts)
 *   GET  /admin/agenda                              (see follow-up-routes.ts)
 *   GET  /admin/blocked-keys
 *   GET  /admin/nodes
 *   POST /admin/nodes/:name/drain
 *   POST /admin/nodes/:name/resume
 *   GET  /admin/partitions                          the owner and the load of each partition
 *   GET  /admin/watchers                            the watchers of each query on this node, and their lag
 *
 * `admin/access-control.ts` decides which requests may use these routes.
 */
import { maxHeaderSize, type Server } from 'node:http'
import type { FastifyInstance, FastifyPluginAsync } from 'fastify'
import { guardAdminRoutes, type GuardOptions } from '../../operate/admin/access-control.ts'
import { singleFlight } from '../../std/async/single-flight.ts'
import type { Link } from '../../link/contract.ts'
import { diagnose } from '../../operate/doctor/app-health-diagnostics.ts'
import { inspectDeadLetters } from '../../operate/dead-letters/inspect.ts'
import { inspectNodes } from '../../operate/nodes/inspect.ts'
import type { Edge } from '../edge.ts'
import { listWatchers } from '../watch/inspect.ts'
import { pageOf, parseWholeNumber, type QueryParameters } from './admin-parameters.ts'
import { attentionRoutes } from './attention-routes.ts'
import { followUpRoutes } from './follow-up-routes.ts'
import { historyRoutes } from './history-routes.ts'
import { asHeadraceError, reportProblem, sendProblem } from './problem-document.ts'
import { redriveRoute } from './redrive-route.ts'

export interface AdminOptions extends GuardOptions {
  readonly link: Link
  /** The edge of this process, which may be created after these routes. Without an edge, there is no route for watchers. */
  readonly edge?: Edge | Promise<Edge>
  /**
   * The prefix of the app's routes, if they are registered in the user's own server. A load balancer uses the prefix to
   * determine which nodes serve the same routes.
   */
  readonly pluginPrefix?: string
  /**
   * The server that receives the clients' requests. A load balancer must allow headers up to this server's size limit.
   * Default: the server that serves the admin routes.
   */
  readonly callers?: Server | undefined
}

/** Throws 'option-invalid' if the token is too short. */
export const adminRoutes: FastifyPluginAsync<AdminOptions> = async (fastify, options) => {
  fastify.addHook('onRequest', async (_request, reply) => void reply.header('cache-control', 'no-store'))
  guardAdminRoutes(fastify, { token: options.token })
  addAdminRoutes(fastify, options)
}

/** `fastify` must be an encapsulated instance that the caller has protected. */
export function addAdminRoutes(fastify: FastifyInstance, { link, edge, pluginPrefix, callers = fastify.server }: AdminOptions): void {
  fastify.setErrorHandler((error, _request, reply) =>
    sendProblem(reply, reportProblem(asHeadraceError(error), fastify.log, 'an admin request failed')),
  )

  fastify.get('/status', async () => {
    const [{ name, dataDir }, status] = await Promise.all([link.describe(), link.operations.status()])
    return { app: name, pid: process.pid, node: process.version, dataDir, ...status }
  })
  const { operations } = link
  const report = singleFlight(() => diagnose(operations))
  fastify.get('/doctor', () => report())
  fastify.register(followUpRoutes, { link })
  fastify.register(historyRoutes, { link })
  fastify.register(attentionRoutes, { link })

  const deadLetters = inspectDeadLetters(operations)
  fastify.get<WithQuery>('/dead-letters', async ({ query }) => {
    const bound =
      query['bytes'] === undefined ? null : { bytesMax: Math.max(1, parseWholeNumber('bytes', query['bytes'], Number.MAX_SAFE_INTEGER)) }
    return deadLetters.list({ ...pageOf(query), ...bound })
  })
  fastify.get<WithPosition>('/dead-letters/:position', async ({ params }) => deadLetters.show(positionOf(params)))
  fastify.get<WithQuery>('/dead-events', async ({ query }) => deadLetters.listEvents(pageOf(query)))
  for (const action of ['redrive', 'drop'] as const) {
    fastify.post<WithPosition>(`/dead-letters/:position/${action}`, async ({ params }) => deadLetters.act(action, positionOf(params)))
    fastify.post<WithPosition>(`/dead-events/:position/${action}`, async ({ params }) => deadLetters.actOnEvent(action, positionOf(params)))
  }
  fastify.register(redriveRoute, { deadLetters })
  fastify.get('/blocked-keys', async () => ({ blockedKeys: await deadLetters.blockedKeys() }))

  const nodes = inspectNodes(operations)
  const headerBytesMax = (callers as { readonly maxHeaderSize?: number }).maxHeaderSize || maxHeaderSize
  fastify.get('/nodes', async () => ({ ...(await nodes.list()), pluginPrefix, headerBytesMax }))
  fastify.get('/partitions', () => nodes.listPartitions())
  for (const action of ['drain', 'resume'] as const)
    fastify.post<{ Params: { name: string } }>(`/nodes/:name/${action}`, ({ params }) => nodes.act(action, params.name))

  if (edge === undefined) return
  const watchers = singleFlight(async () => ({ queries: await listWatchers(await edge) }))
  fastify.get('/watchers', () => watchers())
}

type WithQuery = { Querystring: QueryParameters }
type WithPosition = { Params: { position: string } }

function positionOf({ position }: { readonly position: string }): number {
  return parseWholeNumber('position', position, Number.MAX_SAFE_INTEGER)
}
