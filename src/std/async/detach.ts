/** Work that nobody waits for. The linter refuses `void promise`, so this is where all of it is found. */
import { escapeForDisplay } from '../text/escape.ts'
import { errorMessage, textFieldOf } from '../errors/thrown.ts'

/** The code of the warning. A test or a simulation that hears it fails. */
export const defectCode = 'HEADRACE_DEFECT'

/**
 * Lets `work` go on by itself. It must deal with its own failures. If it rejects all
 * the same, that is a defect of Headrace: it is told, and ends no process of a user.
 */
export function detach(work: PromiseLike<unknown> | undefined): void {
  work?.then(undefined, reportDefect)
}

/** Tells of something that was thrown where nobody can hear it. */
export function reportDefect(thrown: unknown): void {
  const message = `A background task of Headrace failed: ${errorMessage(thrown)}. Please report this bug.`
  const frames = textFieldOf(thrown, 'stack').match(/^ {4}at .*/gm) ?? []
  process.emitWarning(escapeForDisplay(message), { code: defectCode, detail: frames.map((frame) => escapeForDisplay(frame)).join('\n') })
}
