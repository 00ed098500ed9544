/** The error of a transaction whose caller has given its signal, the same on every engine. */
import { HeadraceError } from '../../std/errors/errors.ts'

/** `database`: how it is called in messages, such as PostgreSQL 'stock'. A reason that is an error of Headrace passes through. */
export function abortError(database: string, signal: AbortSignal | undefined): HeadraceError {
  const reason: unknown = signal?.reason
  if (HeadraceError.is(reason)) return reason
  return new HeadraceError('wait-aborted', `The transaction on ${database} was aborted by its signal.`, { cause: reason })
}
