/** Tells of lost batches. A loss is found only once, so it is told even when no log listens, as at a plain `app.start()`. */
import { heard, tell } from '../std/diagnostics.ts'
import { shown } from '../std/text/escape.ts'

export function tellLoss(app: string, message: string, details: Readonly<Record<string, unknown>>): void {
  if (heard('headrace:notice')) tell('headrace:notice', () => ({ app, level: 'error', message, details }))
  else process.emitWarning(shown(message), { code: 'HEADRACE_LOST_BATCHES' })
}
