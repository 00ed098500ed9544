/** Builds the two kinds of response about a command: its outcome, or the notice that the command is still pending. */
import type { Settled } from '../../link/contract.ts'
import type { Reply } from './request-reply-types.ts'

export const jsonMediaType = 'application/json; charset=utf-8'

/** Returns the URL path of a command's outcome. The path includes the command name, because an id is unique only per tenant and command. */
export function outcomePath(prefix: string, command: string, id: string): string {
  return `${prefix}/outcomes/${command}/${encodeURIComponent(id)}`
}

/** Sets the status and headers for an outcome, and returns the stored outcome unchanged as the response body. */
export function prepareOutcomeReply(reply: Reply, outcome: Settled, httpStatus: number): string {
  reply.code(httpStatus).header('content-type', jsonMediaType).header('headrace-status', outcome.status)
  return outcome.body
}

export function pendingDocument(command: string, id: string): string {
  return JSON.stringify({ id, command, status: 'pending' })
}

export function preparePendingReply(reply: Reply, command: string, id: string): string {
  reply.code(202).header('content-type', jsonMediaType).header('headrace-status', 'pending')
  return pendingDocument(command, id)
}
