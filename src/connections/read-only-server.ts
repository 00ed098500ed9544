/**
 * Handles a database server that has become read-only. During a switchover, the old primary becomes read-only and keeps
 * its connections open, while its address already points to the new primary.
 *
 * A read-only server therefore counts as temporarily unavailable, not as misconfigured, and a write can be retried on a
 * new connection. Reads do not fail on the old primary, so a connection that reads must check whether its server has
 * become read-only.
 */
import { HeadraceError } from '../std/errors/errors.ts'

/** How long a connection may read before it checks its server again. This is shorter than any switchover. */
export const readOnlyCheckIntervalMs = 100

/** Converts the error of a write that a read-only server refused into a transient error. */
export function transientReadOnlyError({ message, details, cause }: Pick<HeadraceError, 'message' | 'details' | 'cause'>): HeadraceError {
  return new HeadraceError('engine-unavailable', message, { details: { ...details, readOnly: true }, cause })
}
