/** Runs background work that no caller awaits. The linter forbids `void promise`, so all such work goes through `detach`. */
import { escapeForDisplay } from '../text/escape.ts'
import { errorMessage, textFieldOf } from '../errors/thrown-values.ts'

/** The code of the process warning for a failed background task. Tests and simulations fail if this warning is emitted. */
export const defectCode = 'HEADRACE_DEFECT'

/** `work` must handle its own errors. A rejection is a bug in Headrace, and becomes a warning instead of a crash. */
export function detach(work: PromiseLike<unknown> | undefined): void {
  work?.then(undefined, reportDefect)
}

/** Emits a process warning for an error that no caller can catch. */
export function reportDefect(thrown: unknown): void {
  const message = `A background task of Headrace failed: ${errorMessage(thrown)}. Please report this bug.`
  const frames = textFieldOf(thrown, 'stack').match(/^ {4}at .*/gm) ?? []
  process.emitWarning(escapeForDisplay(message), { code: defectCode, detail: frames.map((frame) => escapeForDisplay(frame)).join('\n') })
}
