/**
 * A ticket proves that a caller's request has reached a node at the URL of a query, past every proxy that guards that
 * URL. With a ticket, the caller may watch the same query and input in a shared stream, whose URL says nothing to a proxy.
 *
 * A ticket is its time of issue and a signature. The service that checks the watchers signs, so every node accepts the
 * ticket and none stores it. A new owner has a new secret, and the client then requests new tickets.
 */
import { createHmac, timingSafeEqual } from 'node:crypto'
import type { QueryMessage, WatchRequest } from '../link/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'

/** For how long a ticket opens streams. An open stream outlasts its tickets. */
const ticketMsMax = 600_000

export function signTicket(secret: string, { query, input, tenant, caller }: QueryMessage, issuedAt: number): string {
  const signed = JSON.stringify(['watch ticket', query, input, tenant, caller, issuedAt])
  return `${issuedAt.toString(36)}.${createHmac('sha256', secret).update(signed).digest('base64url').slice(0, 22)}`
}

/** Checks the caller and the input. */
export async function issueTicket(watch: WatchRequest, message: QueryMessage, ticketAt = Date.now()): Promise<string> {
  return (await watch({ ...message, ticketAt })).ticket as string
}

/** Throws 'watch-outdated' unless the ticket was recently issued for this message. */
export async function checkTicket(watch: WatchRequest, message: QueryMessage, ticket: string): Promise<void> {
  const issuedAt = Number.parseInt(ticket, 36)
  const isRecent = Math.abs(Date.now() - issuedAt) <= ticketMsMax
  // Only the query's own URL may tell why a schema refuses the request.
  const hide = (error: unknown): undefined => {
    if (HeadraceError.is(error) && error.retryable) throw error
  }
  const signed = isRecent ? await issueTicket(watch, message, issuedAt).catch(hide) : undefined
  const [given, expected] = [Buffer.from(ticket), Buffer.from(signed ?? '')]
  if (given.length === 0 || given.length !== expected.length || !timingSafeEqual(given, expected))
    throw new HeadraceError('watch-outdated', "The ticket is not valid. Request a new ticket at the query's own URL.")
}
