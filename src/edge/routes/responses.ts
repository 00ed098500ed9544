/** Builds the two kinds of response about a command: its outcome, or the notice that the command is still pending. */
import type { FastifyReply } from 'fastify'
import type { CommandAddress, Settled } from '../../link/contract.ts'

export const jsonMediaType = 'application/json; charset=utf-8'

type PendingCommand = Omit<CommandAddress, 'tenant'>

/** An id is unique only per tenant, command and routing value, so the URL has the last two. */
export function outcomePath(prefix: string, { command, id, routingValue }: PendingCommand): string {
  const query = routingValue === undefined ? '' : `?routingValue=${encodeURIComponent(routingValue)}`
  return `${prefix}/outcomes/${command}/${encodeURIComponent(id)}${query}`
}

/** Sets the status and headers for an outcome, and returns the stored outcome unchanged as the response body. */
export function prepareOutcomeReply(reply: FastifyReply, outcome: Settled, httpStatus: number): string {
  reply.code(httpStatus).header('content-type', jsonMediaType).header('headrace-status', outcome.status)
  return outcome.body
}

export function pendingDocument({ command, id, routingValue }: PendingCommand): string {
  return JSON.stringify({ id, command, status: 'pending', routingValue })
}

export function preparePendingReply(reply: FastifyReply, pending: PendingCommand): string {
  reply.code(202).header('content-type', jsonMediaType).header('headrace-status', 'pending')
  return pendingDocument(pending)
}
