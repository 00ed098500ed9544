/** Holds handlers to what they may answer. */
import { inspect } from 'node:util'
import type { Decision } from '../../app/command.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isThenable } from '../../std/async/thenable.ts'

/** Of an answer that is no decision, in an error message, in characters. */
const answerShownMax = 200

/** The answer of a handler when it is a decision. Throws 'decide-invalid'. */
export function checkedDecision(command: string, answer: Decision): Decision {
  const valid =
    typeof answer === 'object' &&
    answer !== null &&
    (answer.accepted === true || (answer.accepted === false && typeof answer.code === 'string' && answer.code !== ''))
  if (valid) return answer
  const given: unknown = answer
  // Nobody awaits it, so its refusal must not end the process.
  if (isThenable(given)) given.then(undefined, () => undefined)
  throw new HeadraceError(
    'decide-invalid',
    `Command '${command}' returned ${isThenable(given) ? 'a promise' : inspect(given, { depth: 1, breakLength: Number.POSITIVE_INFINITY }).slice(0, answerShownMax)}. It must return accept(…) or reject('code').`,
  )
}
