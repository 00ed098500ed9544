/** The error for a transaction that was cancelled through its `AbortSignal`, which is the same on every engine. */
import { HeadraceError } from '../../std/errors/errors.ts'

/** `database` is a label such as PostgreSQL 'stock'. An abort reason that is a `HeadraceError` is returned unchanged. */
export function abortError(database: string, signal: AbortSignal | undefined): HeadraceError {
  const reason: unknown = signal?.reason
  if (HeadraceError.is(reason)) return reason
  return new HeadraceError('wait-aborted', `The transaction on ${database} was aborted by its signal.`, { cause: reason })
}
