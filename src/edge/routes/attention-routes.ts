/**
 * The admin routes for everything that waits for an operator. `std/attention-contract.ts` defines their documents.
 *
 *   GET  /admin/attention?limit=50    one group for each kind, with up to `limit` items; limit=0 only counts
 *   POST /admin/attention             { "kind": "dead-letter", "action": "redrive", "refs": ["…"] }
 *
 * On RabbitMQ, a limit above 0 briefly holds the dead messages that it lists.
 */
import type { FastifyPluginAsync } from 'fastify'
import { actionsByKind, actOnAttention, listAttention } from '../../operate/attention/attention.ts'
import type { AttentionKind, AttentionRequest } from '../../std/attention-contract.ts'
import type { Link } from '../../link/contract.ts'
import { singleFlight } from '../../std/async/single-flight.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'
import { parseJsonBody, receiveJsonAsText } from './json-bodies.ts'
import { parseWholeNumber, type QueryParameters } from './admin-parameters.ts'

const itemsMax = 1_000
const bodyBytesMax = 1024 ** 2

export const attentionRoutes: FastifyPluginAsync<{ readonly link: Link }> = async (fastify, { link }) => {
  const { operations } = link
  const totals = singleFlight(() => listAttention(operations, 0))
  receiveJsonAsText(fastify, bodyBytesMax)
  fastify.get<{ Querystring: QueryParameters }>('/attention', async ({ query }) => {
    const limit = parseWholeNumber('limit', query['limit'] ?? '50', itemsMax)
    return { groups: await (limit === 0 ? totals() : listAttention(operations, limit)) }
  })
  fastify.post<{ Body: string | undefined }>('/attention', async ({ body }) => {
    return { results: await actOnAttention(operations, parseRequest(parseJsonBody(body))) }
  })
}

function parseRequest(body: unknown): AttentionRequest {
  const kinds = Object.keys(actionsByKind) as AttentionKind[]
  const kind = kinds.find((each) => each === fieldOf(body, 'kind'))
  if (kind === undefined) throw new HeadraceError('parameter-invalid', `kind must be one of ${kinds.join(', ')}.`)
  const action = actionsByKind[kind].find((each) => each === fieldOf(body, 'action'))
  if (action === undefined)
    throw new HeadraceError('parameter-invalid', `For the kind '${kind}', action must be ${actionsByKind[kind].join(' or ')}.`)
  const refs = fieldOf(body, 'refs')
  if (!Array.isArray(refs) || refs.length > itemsMax || !refs.every((ref) => typeof ref === 'string'))
    throw new HeadraceError('parameter-invalid', `refs must be a list of up to ${itemsMax} refs, as GET /admin/attention lists them.`)
  return { kind, action, refs }
}
