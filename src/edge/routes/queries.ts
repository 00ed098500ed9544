/** Handles GET /queries/:name?…. Runs a query, and takes its input from the URL parameters (see `query-input.ts`). */
import type { FastifyReply } from 'fastify'
import { jsonMediaType } from './responses.ts'
import { rejectPaced } from '../admission/refusal-pacer.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest } from './named-request-type.ts'
import { asHeadraceError } from './problem-document.ts'
import { parseQueryInput } from './query-input.ts'

export function getQuery(edge: Edge) {
  return async (request: NamedRequest, reply: FastifyReply): Promise<string> => {
    try {
      const sender = await edge.identities.identify(request)
      const input = parseQueryInput(request.query as Record<string, unknown>, edge.jsonDepthMax)
      const result = await edge.link.ask({ query: request.params.name, ...sender, input })
      reply.header('content-type', jsonMediaType).header('cache-control', 'no-store')
      return result
    } catch (error) {
      return rejectPaced(asHeadraceError(error))
    }
  }
}
