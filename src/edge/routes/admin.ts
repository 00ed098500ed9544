/**
 * Routes for the operators of a node: dead letters, follow-ups, blocked keys and status.
 *
 *   await fastify.register(adminRoutes, { link, prefix: '/admin' })
 *
 *   GET  /admin/status
 *   GET  /admin/doctor                              current problems, causes first; 200 even if there are problems
 *   GET  /admin/dead-letters?after=0&limit=100
 *   GET  /admin/dead-letters/:position
 *   POST /admin/dead-letters/:position/redrive      if the id was reused, drops the letter and reports that
 *   POST /admin/dead-letters/:position/drop
 *   POST /admin/dead-letters/redrive                redrives many dead letters (see redrive-route.ts)
 *   GET  /admin/dead-events?after=0&limit=100       events that were set aside
 *   POST /admin/dead-events/:position/redrive
 *   POST /admin/dead-events/:position/drop
 *   GET  /admin/follow-ups                          with further routes below this path (see follow-up-routes.ts)
 *   GET  /admin/blocked-keys
 *   GET  /admin/nodes
 *   POST /admin/nodes/:name/drain
 *   POST /admin/nodes/:name/resume
 *
 * `admin/access-control.ts` decides which requests may use these routes.
 */
import { maxHeaderSize, type Server } from 'node:http'
import type { FastifyPluginAsync } from 'fastify'
import { guardAdminRoutes, type GuardOptions } from '../../admin/access-control.ts'
import { singleFlight } from '../../std/async/single-flight.ts'
import type { DeadLetter } from '../../home/contract.ts'
import type { FollowUpOrigin } from '../../home/follow-up-contract.ts'
import type { Link } from '../../link/contract.ts'
import { diagnose } from '../../link/app-health-diagnostics.ts'
import { forward } from '../../link/forward.ts'
import { pageOf, parseWholeNumber } from './admin-parameters.ts'
import { followUpRoutes } from './follow-up-routes.ts'
import { asHeadraceError, reportProblem, sendProblem } from './problem-document.ts'
import { redriveRoute } from './redrive-route.ts'

export interface AdminOptions extends GuardOptions {
  readonly link: Link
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

/** Registers the admin routes. Throws 'option-invalid' if the token is too short. */
export const adminRoutes: FastifyPluginAsync<AdminOptions> = async (fastify, { link, pluginPrefix, callers = fastify.server, token }) => {
  fastify.addHook('onRequest', async (_request, reply) => void reply.header('cache-control', 'no-store'))
  guardAdminRoutes(fastify, { token })
  fastify.setErrorHandler((error, _request, reply) =>
    sendProblem(reply, reportProblem(asHeadraceError(error), fastify.log, 'an admin request failed')),
  )

  fastify.get('/status', async () => {
    const [{ name, dataDir }, status] = await Promise.all([link.describe(), link.operations.status()])
    // `queued` and `queuedBytes` are deprecated aliases of `waiting` and `waitingBytes`.
    const counts = { ...status.counts, queued: status.counts.waiting, queuedBytes: status.counts.waitingBytes }
    return { app: name, pid: process.pid, node: process.version, dataDir, ...status, counts }
  })
  const report = singleFlight(() => diagnose(forward(() => link).operations))
  fastify.get('/doctor', () => report())
  fastify.get<{ Querystring: Record<string, unknown> }>('/dead-letters', async ({ query }) => {
    const page = pageOf(query)
    const bound =
      query['bytes'] === undefined ? null : { bytesMax: Math.max(1, parseWholeNumber('bytes', query['bytes'], Number.MAX_SAFE_INTEGER)) }
    const found = await link.operations.deadLetters({ ...page, ...bound })
    // The owner does not report whether the byte limit cut the page of dead letters short. So with a byte limit, any non-empty
    // page may be followed by more.
    return { deadLetters: found.map(deadLetterDocument), more: bound === null ? found.length === page.limit : found.length > 0 }
  })
  fastify.get<{ Params: { position: string } }>('/dead-letters/:position', async ({ params }) =>
    deadLetterDocument(await link.operations.deadLetter(positionOf(params))),
  )
  fastify.post<{ Params: { position: string } }>('/dead-letters/:position/redrive', async ({ params }) => {
    const position = positionOf(params)
    const reusedState = await link.operations.redrive(position)
    return reusedState === undefined ? { position, done: 'redrive' } : { position, done: 'drop', message: idReusedMessages[reusedState] }
  })
  fastify.post<{ Params: { position: string } }>('/dead-letters/:position/drop', async ({ params }) => {
    const position = positionOf(params)
    await link.operations.drop(position)
    return { position, done: 'drop' }
  })
  fastify.register(redriveRoute, { link })
  fastify.register(followUpRoutes, { link })
  const events = forward(() => link).operations
  fastify.get<{ Querystring: Record<string, unknown> }>('/dead-events', async ({ query }) => {
    const page = pageOf(query)
    const deadEvents = await events.deadEvents(page)
    return { deadEvents, more: deadEvents.length === page.limit }
  })
  for (const done of ['redrive', 'drop'] as const) {
    fastify.post<{ Params: { position: string } }>(`/dead-events/:position/${done}`, async ({ params }) => {
      const position = positionOf(params)
      await events[`${done}Event`](position)
      return { position, done }
    })
  }
  fastify.get('/blocked-keys', async () => ({ blockedKeys: await link.operations.blockedKeys() }))
  const headerBytesMax = (callers as { readonly maxHeaderSize?: number }).maxHeaderSize || maxHeaderSize
  fastify.get('/nodes', async () => ({ nodes: await link.operations.nodes(), pluginPrefix, headerBytesMax }))
  for (const done of ['drain', 'resume'] as const) {
    fastify.post<{ Params: { name: string } }>(`/nodes/:name/${done}`, async ({ params: { name } }) => {
      await link.operations.drain(name, done === 'drain')
      return { node: name, done }
    })
  }
}

/** Messages that explain why a dead letter was dropped instead of redriven. */
const idReusedMessages = {
  decided:
    'A command with the same id was resent and already has an outcome. An id is applied only once, so the dead letter was dropped instead of redriven.',
  waiting:
    'A command with the same id was resent and is still queued. An id is applied only once, so the dead letter was dropped instead of redriven.',
}

/** A dead letter in the form that operators receive. `id` is the id that the caller sent, and `caller` and `input` are parsed JSON. */
export interface DeadLetterDocument extends Omit<DeadLetter, 'caller' | 'input' | 'followUp'> {
  /** The caller's identity, or null if the command had none. */
  readonly caller: unknown
  readonly input: unknown
  /** Present if the app itself sent the command. `performed` is the parsed result of `perform`, if a call has succeeded. */
  readonly followUp?: (Omit<FollowUpOrigin, 'performed'> & { readonly performed?: unknown }) | undefined
}

export function deadLetterDocument(deadLetter: DeadLetter): DeadLetterDocument {
  // Home stores an id as command/tenant/id, which makes it unique across all commands and tenants. Strip the first two parts.
  const id = deadLetter.id.split('/').slice(2).join('/')
  const caller: unknown = deadLetter.caller === '' ? null : JSON.parse(deadLetter.caller)
  const document = { ...deadLetter, id, caller, input: JSON.parse(deadLetter.input) as unknown }
  const { followUp } = deadLetter
  if (followUp?.performed === undefined) return document
  return { ...document, followUp: { ...followUp, performed: JSON.parse(followUp.performed) as unknown } }
}

function positionOf({ position }: { readonly position: string }): number {
  return parseWholeNumber('position', position, Number.MAX_SAFE_INTEGER)
}
