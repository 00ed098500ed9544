/** Calls the admin routes for follow-ups. */
import type { FollowUpDocument, FollowUpListDocument } from '../../../edge/routes/follow-up-routes.ts'
import type { FollowUpRef, FollowUpSearch } from '../../../link/follow-up-contract.ts'
import { fillPage } from '../../../link/follow-up-pages.ts'
import { type RemoteOptions, requestNodeJson } from '../shell/node-requests.ts'

export type Action = 'cancel' | 'retry' | 'give-up'

export const request = <T>(options: RemoteOptions, method: 'GET' | 'POST', path: string): Promise<T> =>
  requestNodeJson<T>(options, method, `/admin/follow-ups${path}`)

export function pathOf(ref: FollowUpRef, suffix = ''): string {
  return 'name' in ref ? `/named${suffix}?name=${encodeURIComponent(ref.name)}` : `/${ref.number}${suffix}`
}

export const requestAction = (options: RemoteOptions, action: Action, ref: FollowUpRef): Promise<FollowUpDocument> =>
  request(options, 'POST', pathOf(ref, `/${action}`))

/** Returns one page. A long search takes several requests, so that none of them times out. */
export async function requestPage(options: RemoteOptions, search: FollowUpSearch): Promise<FollowUpListDocument> {
  const read = ({ after, limit, command, key, name }: FollowUpSearch): Promise<FollowUpListDocument> => {
    const query = Object.entries({ after, limit, command, key, name, partial: true }).flatMap(([parameter, value]) =>
      value === undefined ? [] : [`${parameter}=${encodeURIComponent(value)}`],
    )
    return request(options, 'GET', `?${query.join('&')}`)
  }
  const page = await fillPage(search, read)
  return { ...page, more: page.next !== null }
}
