/** Classifies and reports the errors of the user's code, and converts them to the reasons that are stored with dead letters. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'
import { errorMessage, isInstance } from '../../../std/errors/thrown-values.ts'
import { type DeathReason, reasonCharactersMax } from '../contract.ts'

/** Throw this error from a handler if retrying the message cannot succeed. The message becomes a dead letter immediately. */
export class Unprocessable extends Error {
  constructor(message: string, options?: { readonly cause?: unknown }) {
    super(message, options)
    this.name = 'Unprocessable'
  }
}

/** The errors that an inbox threw because its database was unavailable or full. They do not count as attempts. */
export const outageErrors = new WeakSet<HeadraceError>()

export function deathReasonOf(error: unknown, attempts: number): DeathReason {
  const code = HeadraceError.is(error) ? error.code : isInstance(error, Unprocessable) ? 'unprocessable' : 'handler-failed'
  return { code, message: errorMessage(error, reasonCharactersMax), attempts }
}

/** Emits a process warning if there is no callback, or if the callback throws. A logging failure must never block a message. */
export function notifyError(onError: ((error: HeadraceError) => void) | undefined, error: HeadraceError): void {
  const warn = (thrown: unknown): void => process.emitWarning(`onError of a queue failed: ${escapeForDisplay(errorMessage(thrown))}`)
  try {
    if (onError === undefined) process.emitWarning(escapeForDisplay(error.message), { code: error.code })
    // The callback may be an async function, so handle a rejection too.
    else Promise.resolve(onError(error)).catch(warn)
  } catch (thrown) {
    warn(thrown)
  }
}
