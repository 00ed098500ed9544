/** Checks the keys that a command invalidates. This happens before the commit, because a command cannot fail afterwards. */
import { checkKey } from '../../components/cache/options.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { describeType, discardPromise } from '../../std/options/arguments.ts'

/** Adds the keys to `invalidated`. Throws 'cache-key-invalid'. */
export function addInvalidatedKeys(invalidated: Set<string>, command: string, keys: unknown): void {
  // A string is iterable too, but each of its characters would count as a key.
  if (typeof keys !== 'object' || keys === null || !(Symbol.iterator in keys))
    throw invalid(command, keys, 'is', 'It must be a list of keys, as in [key], or [] for none.')
  for (const key of keys as Iterable<unknown>) {
    if (typeof key !== 'string') throw invalid(command, key, 'contains', "Each key must be a string, as a query's key returns it.")
    if (invalidated.has(key)) continue
    checkKey('key', key)
    invalidated.add(key)
  }
}

function invalid(command: string, value: unknown, verb: string, remedy: string): HeadraceError {
  discardPromise(value)
  return new HeadraceError(
    'cache-key-invalid',
    `The value of invalidates of command '${command}' ${verb} ${describeType(value)}. ${remedy}`,
  )
}
