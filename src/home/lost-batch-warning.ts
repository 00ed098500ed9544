/** Tells of lost batches. A loss is found only once, so it is told even when no log listens, as at a plain `app.start()`. */
import { hasSubscribers, publish } from '../std/diagnostics.ts'
import { escapeForDisplay } from '../std/text/escape.ts'

export function reportLostBatches(app: string, message: string, details: Readonly<Record<string, unknown>>): void {
  if (hasSubscribers('headrace:notice')) publish('headrace:notice', () => ({ app, level: 'error', message, details }))
  else process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_LOST_BATCHES' })
}
