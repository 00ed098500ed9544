/**
 * Handles GET /outcomes/:command/:id?routingValue=…. Responds with the stored outcome, or reports that the command is still pending.
 *
 * With `?probe`, the request is a *probe*: a client whose commands get no response asks whether it should keep waiting at
 * this node. A late response makes the client resend its commands, so refusals of probes are paced apart from all others.
 */
import type { FastifyReply, FastifyRequest } from 'fastify'
import { refuseNamedTenant } from '../admission/named-tenant.ts'
import type { CommandAddress } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type QueryParameters, textOf } from './admin-parameters.ts'
import { prepareOutcomeReply, preparePendingReply } from './responses.ts'
import { RefusalPacer, rejectPaced } from '../admission/refusal-pacer.ts'
import type { Edge } from '../edge.ts'
import { lastEventWasOutcome, openOutcomeStream, retryEventBody } from './server-sent-events.ts'
import { wantsEvents } from './event-stream-format.ts'
import { checkId } from './headers.ts'
import { whyNotReady } from './health.ts'
import { asHeadraceError, reportProblem } from './problem-document.ts'

/** A node passes every probe for this long after it has served a command. Clients first probe after twice this time. */
const servingMs = 250
const probePacer = new RefusalPacer()

/** The message is the same whether or not another tenant has used the id. */
export function missingOutcomeError({ command, tenant, id }: CommandAddress): HeadraceError {
  return new HeadraceError(
    'outcome-missing',
    `The tenant ${JSON.stringify(tenant)} has no outcome ${JSON.stringify(id)} of command ${JSON.stringify(command.slice(0, 64))}. No such command was accepted for this tenant, or its outcome is past the retention period.`,
  )
}

export function getOutcome(edge: Edge) {
  return async (
    request: FastifyRequest<{ Params: { command: string; '*': string }; Querystring: QueryParameters }>,
    reply: FastifyReply,
  ): Promise<unknown> => {
    const { headers } = request.raw
    const { command } = request.params
    const id = checkId(request.params['*'])
    const routingValue = textOf(request.query, 'routingValue')
    reply.header('cache-control', 'no-store').header('vary', 'accept')
    const isProbe = request.query['probe'] !== undefined
    const asEvents = !isProbe && wantsEvents(request.raw)
    try {
      const { tenant } = await edge.identities.identify(request)
      refuseNamedTenant(headers['headrace-tenant'], edge.link)
      if (isProbe && performance.now() - edge.servedAt < servingMs) return await reply.code(204).send()
      // A former owner that is cut off from home still reports its commands as pending.
      if (isProbe && (await whyNotReady(edge)) !== null) throw new HeadraceError('not-ready')
      const address = { command, tenant, id, routingValue }
      const outcome = await edge.link.outcome(address)
      if (outcome.state === 'unknown') throw missingOutcomeError(address)
      if (asEvents) {
        if (lastEventWasOutcome(headers['last-event-id'])) return await reply.code(204).send()
        return openOutcomeStream(edge, reply, address, outcome)
      }
      if (outcome.state === 'done') return prepareOutcomeReply(reply, outcome, 200)
      reply.header('retry-after', '1')
      return preparePendingReply(reply, address)
    } catch (cause) {
      const error = asHeadraceError(cause)
      if (isProbe) return rejectPaced(error, probePacer)
      // 'streams-full' stays an HTTP error, because clients rely on getting 429 when `eventStreamsMax` is exceeded.
      if (!asEvents || !error.retryable || error.code === 'streams-full') return rejectPaced(error)
      if (lastEventWasOutcome(headers['last-event-id'])) return reply.code(204).send()
      return retryEventBody(reply, reportProblem(error, edge.log, 'a request failed', { method: request.method, url: request.url }))
    }
  }
}
