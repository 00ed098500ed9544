/** How a process of ours ends for an error that nobody caught. Node.js would print its message raw, and that may quote a caller. */
import { inspect } from 'node:util'
import { escapeLines } from '../std/text/escape.ts'
import { errorMessage } from '../std/errors/thrown.ts'

/** Prints the error with its stack and ends with code 1, as Node.js does, unless the app handles such errors itself. */
export function showCrashes(): void {
  // It listens at the last moment: a lasting listener would tell those of the app, such as Sentry's, that somebody else ends the process.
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
