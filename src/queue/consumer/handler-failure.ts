/** How code of the user fails, and what is kept of it. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { escapeForDisplay } from '../../std/text/escape.ts'
import { errorMessage, isInstance } from '../../std/errors/thrown.ts'
import { type DeathReason, reasonCharactersMax } from '../contract.ts'

/** Thrown by a handler when trying again is of no use: the message becomes a dead letter at once. */
export class Unprocessable extends Error {
  constructor(message: string, options?: { readonly cause?: unknown }) {
    super(message, options)
    this.name = 'Unprocessable'
  }
}

/** Errors with which an inbox found its database away or full. They cost the message no try. */
export const outageErrors = new WeakSet<HeadraceError>()

export function deathReasonOf(error: unknown, attempts: number): DeathReason {
  const code = HeadraceError.is(error) ? error.code : isInstance(error, Unprocessable) ? 'unprocessable' : 'handler-failed'
  return { code, message: errorMessage(error, reasonCharactersMax), attempts }
}

/** Tells `onError` of the user, or else by a process warning. It may throw: no message waits for a log. */
export function notifyError(onError: ((error: HeadraceError) => void) | undefined, error: HeadraceError): void {
  const warn = (thrown: unknown): void => process.emitWarning(`onError of a queue failed: ${escapeForDisplay(errorMessage(thrown))}`)
  try {
    if (onError === undefined) process.emitWarning(escapeForDisplay(error.message), { code: error.code })
    // It may be an async function.
    else Promise.resolve(onError(error)).catch(warn)
  } catch (thrown) {
    warn(thrown)
  }
}
