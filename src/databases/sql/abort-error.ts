/** Creates the error for a transaction that was cancelled through its `AbortSignal`. The error is the same on every engine. */
import { HeadraceError } from '../../std/errors/errors.ts'

/**
 * `database` is the label of the database in error messages, such as PostgreSQL 'stock'. If the abort reason is a
 * `HeadraceError`, that error is returned unchanged.
 */
export function abortError(database: string, signal: AbortSignal | undefined): HeadraceError {
  const reason: unknown = signal?.reason
  if (HeadraceError.is(reason)) return reason
  return new HeadraceError('wait-aborted', `The transaction on ${database} was aborted by its signal.`, { cause: reason })
}
