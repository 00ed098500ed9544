/** GET /outcomes/:command/:id: the stored outcome, or that the command still waits. */
import type { FastifyReply, FastifyRequest } from 'fastify'
import { refuseNamedTenant } from '../../deprecated/edge/tenant.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { outcomeReply, pendingReply } from './responses.ts'
import type { Edge } from '../edge.ts'
import { lastEventWasOutcome, outcomeEvents, retryEvents, wantsEvents } from './server-sent-events.ts'
import { checkId } from './headers.ts'
import { asHeadraceError, reported } from './problem-document.ts'

export function getOutcome(edge: Edge) {
  return async (request: FastifyRequest<{ Params: { command: string; '*': string } }>, reply: FastifyReply): Promise<unknown> => {
    const { headers } = request.raw
    const { command } = request.params
    const id = checkId(request.params['*'])
    reply.header('cache-control', 'no-store').header('vary', 'accept')
    const asEvents = request.method === 'GET' && wantsEvents(headers.accept)
    try {
      const { tenant } = await edge.senders.of(request)
      refuseNamedTenant(headers['headrace-tenant'], edge.link)
      const known = await edge.link.outcome({ command, tenant, id })
      if (known.state === 'unknown')
        throw new HeadraceError(
          'outcome-missing',
          `There is no outcome ${JSON.stringify(id)} of command ${JSON.stringify(command.slice(0, 64))}. The command was never accepted, or its outcome is past the retention period.`,
        )
      if (asEvents) {
        if (lastEventWasOutcome(headers['last-event-id'])) return await reply.code(204).send()
        return outcomeEvents(edge, reply, { command, tenant, id }, known)
      }
      if (known.state === 'done') return outcomeReply(reply, known, 200)
      reply.header('retry-after', '1')
      return pendingReply(reply, command, id)
    } catch (cause) {
      const error = asHeadraceError(cause)
      // Programs rely on the 429 past eventStreamsMax.
      if (!asEvents || !error.retryable || error.code === 'streams-full') throw error
      if (lastEventWasOutcome(headers['last-event-id'])) return reply.code(204).send()
      return retryEvents(reply, reported(error, edge.log, 'a request failed', { method: request.method, url: request.url }))
    }
  }
}
