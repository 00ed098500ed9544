/** Runs background work that no caller awaits. The linter forbids `void promise`, so all such work goes through `detach`. */
import { escapeForDisplay } from '../text/escape.ts'
import { errorMessage, textFieldOf } from '../errors/thrown-values.ts'

/** The code of the process warning for a failed background task. Tests and simulations fail if this warning is emitted. */
export const defectCode = 'HEADRACE_DEFECT'

/**
 * Lets `work` continue in the background. `work` must handle its own errors. If it rejects anyway, that is a bug in
 * Headrace: the error is reported as a warning, and does not crash the user's process.
 */
export function detach(work: PromiseLike<unknown> | undefined): void {
  work?.then(undefined, reportDefect)
}

/** Emits a process warning for an error that no caller can catch. */
export function reportDefect(thrown: unknown): void {
  const message = `A background task of Headrace failed: ${errorMessage(thrown)}. Please report this bug.`
  const frames = textFieldOf(thrown, 'stack').match(/^ {4}at .*/gm) ?? []
  process.emitWarning(escapeForDisplay(message), { code: defectCode, detail: frames.map((frame) => escapeForDisplay(frame)).join('\n') })
}
