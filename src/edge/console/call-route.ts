/**
 * POST /console/api/call sends a command or a query for the console's API page. The page cannot send it directly,
 * because the clients' routes may be on another port. The request is injected into the clients' server, so it passes
 * the same hooks, `identify` and limits as the request of any client.
 */
import { validateHeaderName, validateHeaderValue } from 'node:http'
import type { FastifyInstance, FastifyPluginAsync } from 'fastify'
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf, textFieldOf } from '../../std/errors/thrown-values.ts'
import { parseJsonBody, receiveJsonAsText } from '../routes/json-bodies.ts'
import type { Edge } from '../edge.ts'
import { resolvePrefix } from '../routes/prefix.ts'
import type { ConsoleCall, ConsoleCallResult } from './contract.ts'

export const callRoute: FastifyPluginAsync<{ readonly edge: Edge; readonly callers: FastifyInstance }> = async (
  fastify,
  { edge, callers },
) => {
  // The input is JSON text inside JSON, where each quotation mark takes two bytes.
  const bodyLimit = 2 * edge.limits.bodyBytesMax + 64 * 1024
  receiveJsonAsText(fastify, bodyLimit)
  fastify.post<{ Body: string | undefined }>('/call', async (request): Promise<ConsoleCallResult> => {
    const { path, headers, body } = parseCall(parseJsonBody(request.body))
    const prefix = callers.server === fastify.server ? resolvePrefix(edge.prefix, request.url, 3) : edge.prefix
    if (callers.server !== fastify.server && /(?<!:):\w/.test(prefix))
      throw new HeadraceError('parameter-invalid', `The prefix ${prefix} has parameters, whose values the operations port does not know.`)
    const startedAt = performance.now()
    const response = await callers.inject({
      method: body === undefined ? 'GET' : 'POST',
      url: `${prefix}/${path}`,
      headers: { host: request.host, ...headers },
      remoteAddress: request.socket.remoteAddress ?? '127.0.0.1',
      ...(body !== undefined && { body }),
    })
    return { status: response.statusCode, body: response.body, ms: performance.now() - startedAt }
  })
}

function parseCall(document: unknown): ConsoleCall {
  const [path, body] = [textFieldOf(document, 'path'), fieldOf(document, 'body')]
  if (!/^(?:commands|queries)\/\w[\w.-]*(?:\?[!-~]*)?$/.test(path))
    throw new HeadraceError('parameter-invalid', 'path must be commands/NAME or queries/NAME.')
  const headers = Object.entries(fieldOf(document, 'headers') ?? {}).map(([name, value]) => parseHeader(name, String(value)))
  return { path, headers: Object.fromEntries(headers), ...(typeof body === 'string' && { body }) }
}

function parseHeader(name: string, value: string): [string, string] {
  try {
    validateHeaderName(name)
    validateHeaderValue(name, value)
  } catch {
    throw new HeadraceError(
      'parameter-invalid',
      `The header ${JSON.stringify(name.slice(0, 64))} has a character that HTTP does not allow.`,
    )
  }
  return [name.toLowerCase(), value]
}
