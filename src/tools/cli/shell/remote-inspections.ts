/** Inspects a running node through its admin routes. */
import type { DeadLetterInspection, Page } from '../../../operate/dead-letters/inspect.ts'
import type { NodeInspection } from '../../../operate/nodes/inspect.ts'
import { type RemoteOptions, requestNodeJson } from './node-requests.ts'

const queryOf = ({ after, limit, bytesMax }: Page): string =>
  `after=${after}&limit=${limit}${bytesMax === undefined ? '' : `&bytes=${bytesMax}`}`

export const remoteDeadLetters = (node: RemoteOptions): DeadLetterInspection => ({
  list: (page) => requestNodeJson(node, 'GET', `/admin/dead-letters?${queryOf(page)}`),
  show: (position) => requestNodeJson(node, 'GET', `/admin/dead-letters/${position}`),
  act: (action, position) => requestNodeJson(node, 'POST', `/admin/dead-letters/${position}/${action}`),
  redriveMany: (letters) => requestNodeJson({ ...node, body: JSON.stringify({ letters }) }, 'POST', '/admin/dead-letters/redrive'),
  listEvents: (page) => requestNodeJson(node, 'GET', `/admin/dead-events?${queryOf(page)}`),
  actOnEvent: (action, position) => requestNodeJson(node, 'POST', `/admin/dead-events/${position}/${action}`),
})

export const remoteNodes = (node: RemoteOptions): NodeInspection => ({
  list: () => requestNodeJson(node, 'GET', '/admin/nodes'),
  listPartitions: () => requestNodeJson(node, 'GET', '/admin/partitions'),
  act: (action, name) => requestNodeJson(node, 'POST', `/admin/nodes/${encodeURIComponent(name)}/${action}`),
})
