/**
 * A server that takes no writes. In a switchover the old primary is one, and keeps
 * its connections while its address leads to the new primary already.
 *
 * So it is away, not wrong: a write may be tried again, over a new connection. And
 * since no read fails there, a connection that reads asks whether its server is one.
 */
import { HeadraceError } from '../std/errors/errors.ts'

/** How long a connection reads without asking again, in milliseconds: less than any switchover takes. */
export const readOnlyCheckIntervalMs = 100

/** What a server has refused since it is read-only, as an error that passes. */
export function transientReadOnlyError({ message, details, cause }: Pick<HeadraceError, 'message' | 'details' | 'cause'>): HeadraceError {
  return new HeadraceError('engine-unavailable', message, { details: { ...details, readOnly: true }, cause })
}
