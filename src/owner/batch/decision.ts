/** Holds handlers to what they may answer. */
import { inspect } from 'node:util'
import type { Decision } from '../../app/command.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isThenable } from '../../std/async/thenable.ts'

/** Of an answer that is no decision, in an error message, in characters. */
const quotedResultMax = 200

/** The answer of a handler when it is a decision. Throws 'decide-invalid'. */
export function validateDecision(command: string, result: Decision): Decision {
  const valid =
    typeof result === 'object' &&
    result !== null &&
    (result.accepted === true || (result.accepted === false && typeof result.code === 'string' && result.code !== ''))
  if (valid) return result
  const value: unknown = result
  // Nobody awaits it, so its refusal must not end the process.
  if (isThenable(value)) value.then(undefined, () => undefined)
  throw new HeadraceError(
    'decide-invalid',
    `Command '${command}' returned ${isThenable(value) ? 'a promise' : inspect(value, { depth: 1, breakLength: Number.POSITIVE_INFINITY }).slice(0, quotedResultMax)}. It must return accept(…) or reject('code').`,
  )
}
