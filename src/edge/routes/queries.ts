/** GET /queries/:name?…: runs a query, whose input is in the parameters (`query-input.ts`). */
import { jsonMediaType } from './responses.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest, Reply } from './exchange.ts'
import { asHeadraceError } from './problem-document.ts'
import { queryInput } from './query-input.ts'

export function getQuery(edge: Edge) {
  return async (request: NamedRequest, reply: Reply): Promise<string> => {
    try {
      const sender = await edge.senders.of(request)
      const input = queryInput(request.query as Record<string, unknown>, edge.jsonDepthMax)
      const answer = await edge.link.ask({ query: request.params.name, ...sender, input })
      reply.header('content-type', jsonMediaType).header('cache-control', 'no-store')
      return answer
    } catch (error) {
      throw asHeadraceError(error)
    }
  }
}
