/**
 * The admin routes for follow-ups and schedules.
 *
 *   GET  /admin/follow-ups?after=0&limit=100&command=…&key=…&name=…&partial=true
 *   GET  /admin/follow-ups/:number
 *   POST /admin/follow-ups/:number/cancel
 *   POST /admin/follow-ups/:number/retry
 *   POST /admin/follow-ups/:number/give-up
 *   GET  /admin/follow-ups/named?name=…
 *   POST /admin/follow-ups/named/cancel?name=…
 *   POST /admin/follow-ups/allow-perform
 *   GET  /admin/agenda?from=…&limit=100
 *
 * A name is any text, such as '17' or '..', so it is never a part of the path. The first call of `perform` frees the
 * name, so a failing call has only a number.
 */
import type { FastifyPluginAsync } from 'fastify'
import type { Link } from '../../link/contract.ts'
import { agendaFromMax, type FollowUpList, type FollowUpRef, type FollowUpView } from '../../link/follow-up-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { pageOf, parseWholeNumber, type QueryParameters, textOf } from './admin-parameters.ts'

/** A follow-up in the form that operators receive. `input` is parsed JSON. */
export interface FollowUpDocument extends Omit<FollowUpView, 'input'> {
  readonly input: unknown
}

export interface FollowUpListDocument extends Omit<FollowUpList, 'followUps'> {
  readonly followUps: readonly FollowUpDocument[]
  /** True if further follow-ups match the filter, or if a partial search has not ended. */
  readonly more: boolean
}

interface RefRequest {
  readonly Params: { readonly number?: string }
  readonly Querystring: QueryParameters
}

export const followUpRoutes: FastifyPluginAsync<{ readonly link: Link }> = async (fastify, { link }) => {
  const { operations } = link

  fastify.get<{ Querystring: QueryParameters }>('/follow-ups', async ({ query }): Promise<FollowUpListDocument> => {
    const [name, command, key, partial = 'false'] = ['name', 'command', 'key', 'partial'].map((parameter) => textOf(query, parameter))
    const search = { ...pageOf(query), name, command, key, isPartial: partial === 'true' }
    if (search.limit === 0) throw new HeadraceError('parameter-invalid', 'limit must be at least 1.')
    if (partial !== 'true' && partial !== 'false') throw new HeadraceError('parameter-invalid', 'partial must be true or false.')
    const page = await operations.followUps(search)
    return { ...page, followUps: page.followUps.map(followUpDocument), more: page.next !== null }
  })
  for (const path of ['/follow-ups/:number', '/follow-ups/named']) {
    fastify.get<RefRequest>(path, async ({ params, query }) => followUpDocument(await operations.followUp(refOf(params, query))))
    fastify.post<RefRequest>(`${path}/cancel`, async ({ params, query }) => ({
      ...followUpDocument(await operations.cancelFollowUp(refOf(params, query))),
      done: 'cancel',
    }))
  }
  for (const [action, act] of Object.entries({ 'retry': operations.retryFollowUp, 'give-up': operations.giveUpFollowUp }))
    fastify.post<RefRequest>(`/follow-ups/:number/${action}`, async ({ params, query }) => ({
      ...followUpDocument(await act(refOf(params, query))),
      done: action,
    }))
  fastify.post('/follow-ups/allow-perform', async () => {
    await operations.allowPerform()
    return { done: 'allow-perform' }
  })
  fastify.get<{ Querystring: QueryParameters }>('/agenda', async ({ query }) => {
    const { limit } = pageOf(query)
    if (limit === 0) throw new HeadraceError('parameter-invalid', 'limit must be at least 1.')
    return operations.agenda({
      from: query['from'] === undefined ? undefined : parseWholeNumber('from', query['from'], agendaFromMax),
      limit,
    })
  })
}

function refOf({ number }: RefRequest['Params'], query: QueryParameters): FollowUpRef {
  const name = textOf(query, 'name')
  if (name === undefined && number !== undefined) return { number: parseWholeNumber('number', number, Number.MAX_SAFE_INTEGER) }
  if (name !== undefined && number === undefined) return { name }
  throw new HeadraceError('parameter-invalid', 'Give either a number, as in /follow-ups/17, or a name, as in /follow-ups/named?name=hold.')
}

const followUpDocument = (view: FollowUpView): FollowUpDocument => ({ ...view, input: JSON.parse(view.input) as unknown })
