/**
 * Handles uncaught errors in Headrace's processes. Node.js would print the error message unescaped, and the message may
 * contain untrusted text from a caller.
 */
import { inspect } from 'node:util'
import { escapeLines } from '../std/text/escape.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'

/** Prints an uncaught error with its stack and exits with code 1, as Node.js does, unless the app handles such errors itself. */
export function showCrashes(): void {
  // Add the 'uncaughtException' listener only when an error occurs. If it were always registered, the app's own listeners, such
  // as Sentry's, would assume that other code terminates the process.
  process.on('uncaughtExceptionMonitor', () => {
    if (process.listenerCount('uncaughtException') === 0) process.once('uncaughtException', crash)
  })
}

function crash(thrown: unknown): void {
  process.stderr.write(`${escapeLines(`Uncaught ${describeThrown(thrown)}`).join('\n')}\n`)
  process.exit(1)
}

function describeThrown(thrown: unknown): string {
  try {
    return inspect(thrown)
  } catch {
    return errorMessage(thrown)
  }
}
