/** Verifies that a handler has returned a valid result that accepts or rejects its command. */
import { inspect } from 'node:util'
import type { Decision } from '../../app/command.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isThenable } from '../../std/async/thenable.ts'
import { discardPromise } from '../../std/options/arguments.ts'

const quotedResultMax = 200

/** Throws 'decide-invalid'. */
export function validateDecision(command: string, result: Decision): Decision {
  const valid =
    typeof result === 'object' &&
    result !== null &&
    (result.accepted === true || (result.accepted === false && typeof result.code === 'string' && result.code !== ''))
  if (valid) return result
  const value: unknown = result
  discardPromise(value)
  throw new HeadraceError(
    'decide-invalid',
    `Command '${command}' returned ${isThenable(value) ? 'a promise' : inspect(value, { depth: 1, breakLength: Number.POSITIVE_INFINITY }).slice(0, quotedResultMax)}. It must return accept(…) or reject('code').`,
  )
}

/** Throws 'decide-invalid' if `save` has returned a rejection, or an acceptance with options. Both would be ignored. */
export function checkSaveResult(result: unknown): void {
  if (typeof result !== 'object' || result === null || !('accepted' in result)) return
  if (result.accepted === false ? 'code' in result : 'invalidates' in result)
    throw new HeadraceError('decide-invalid', 'save returned accept(…) or reject(…), which has no effect there. Return it from decide.')
}
