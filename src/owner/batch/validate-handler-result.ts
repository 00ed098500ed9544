/** Verifies that a handler has returned a valid result that accepts or rejects its command. */
import { inspect } from 'node:util'
import type { Decision } from '../../app/command.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isThenable } from '../../std/async/thenable.ts'

/** The maximum number of characters of an invalid handler result that an error message quotes. */
const quotedResultMax = 200

/** Returns the handler's result if it is a valid acceptance or rejection of the command. Otherwise throws 'decide-invalid'. */
export function validateDecision(command: string, result: Decision): Decision {
  const valid =
    typeof result === 'object' &&
    result !== null &&
    (result.accepted === true || (result.accepted === false && typeof result.code === 'string' && result.code !== ''))
  if (valid) return result
  const value: unknown = result
  // The returned promise is never awaited, so make sure that its rejection does not terminate the process.
  if (isThenable(value)) value.then(undefined, () => undefined)
  throw new HeadraceError(
    'decide-invalid',
    `Command '${command}' returned ${isThenable(value) ? 'a promise' : inspect(value, { depth: 1, breakLength: Number.POSITIVE_INFINITY }).slice(0, quotedResultMax)}. It must return accept(…) or reject('code').`,
  )
}
