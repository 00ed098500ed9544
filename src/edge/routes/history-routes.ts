/**
 * The admin routes for the latest commands and the owner's recent activity. `link/history-contract.ts` defines the documents.
 *
 *   GET /admin/commands?command=…&id=…&key=…&tenant=…&status=…&before=…&limit=100
 *   GET /admin/commands/story?ref=…
 *   GET /admin/commands/rejected-follow-ups?command=…&code=…&id=…&key=…&tenant=…&limit=100
 *   GET /admin/commands/outcome?command=…&id=…&tenant=default&routingValue=…   what GET /outcomes returns to a caller of that tenant
 *   GET /admin/activity?after=0
 */
import type { FastifyPluginAsync } from 'fastify'
import type { Link } from '../../link/contract.ts'
import type { CommandStatus } from '../../link/history-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { pageOf, parseWholeNumber, type QueryParameters, textOf } from './admin-parameters.ts'
import { missingOutcomeError } from './outcomes.ts'

export const historyRoutes: FastifyPluginAsync<{ readonly link: Link }> = async (fastify, { link }) => {
  const { operations } = link

  fastify.get<{ Querystring: QueryParameters }>('/commands', async ({ query }) =>
    operations.latestCommands({
      ...filterOf(query),
      status: textOf(query, 'status') as CommandStatus | undefined,
      before: textOf(query, 'before'),
    }),
  )
  fastify.get<{ Querystring: QueryParameters }>('/commands/rejected-follow-ups', async ({ query }) =>
    operations.rejectedFollowUps({ ...filterOf(query), code: textOf(query, 'code') }),
  )
  fastify.get<{ Querystring: QueryParameters }>('/commands/story', async ({ query }) => operations.commandStory(requiredText(query, 'ref')))
  fastify.get<{ Querystring: QueryParameters }>('/commands/outcome', async ({ query }, reply) => {
    const address = {
      command: requiredText(query, 'command'),
      tenant: textOf(query, 'tenant') ?? 'default',
      id: requiredText(query, 'id'),
      routingValue: textOf(query, 'routingValue'),
    }
    const outcome = await link.outcome(address)
    if (outcome.state === 'unknown') throw missingOutcomeError(address)
    if (outcome.state === 'done') return reply.type('application/json').send(outcome.body)
    return { id: address.id, command: address.command, status: 'pending' }
  })
  fastify.get<{ Querystring: QueryParameters }>('/activity', async ({ query }) =>
    operations.activity(parseWholeNumber('after', query['after'] ?? '0', Number.MAX_SAFE_INTEGER)),
  )
}

const filterOf = (query: QueryParameters) => ({
  command: textOf(query, 'command'),
  id: textOf(query, 'id'),
  key: textOf(query, 'key'),
  tenant: textOf(query, 'tenant'),
  limit: pageOf(query).limit,
})

function requiredText(query: QueryParameters, name: string): string {
  const text = textOf(query, name)
  if (text === undefined) throw new HeadraceError('parameter-invalid', `${name} is required.`)
  return text
}
