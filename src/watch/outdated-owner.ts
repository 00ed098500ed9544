/** During a deployment, the owner may run a version of the app that cannot serve a live query yet. Its refusal must not be final for the caller. */
import { type AnyQuery, isCached } from '../app/query.ts'
import { HeadraceError } from '../std/errors/errors.ts'

const outdatedCodes: ReadonlySet<string> = new Set(['query-unknown', 'query-not-watchable'])

/**
 * Rethrows an owner's error. It becomes 'not-ready' if this node's version of the query could be watched. `isValid` is
 * true if this node has validated the input.
 */
export function rethrowOwnerError(error: unknown, query: AnyQuery | undefined, isValid: boolean): never {
  if (query === undefined || !isCached(query) || !HeadraceError.is(error)) throw error
  if (!outdatedCodes.has(error.code) && !(isValid && error.code === 'input-invalid')) throw error
  throw new HeadraceError('not-ready', `The owner runs another version of the query '${query.name}': ${error.message}`)
}
