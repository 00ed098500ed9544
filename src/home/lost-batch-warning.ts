/**
 * Reports that a database has lost committed batches. A loss is detected only once, so this emits a process warning if
 * no logger is subscribed, as with a plain `app.start()`.
 */
import { hasSubscribers, notify } from '../std/diagnostics.ts'
import { escapeForDisplay } from '../std/text/escape.ts'

export function reportLostBatches(app: string, message: string, details: Readonly<Record<string, unknown>>): void {
  if (hasSubscribers('headrace:notice')) notify(app, 'error', message, details)
  else process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_LOST_BATCHES' })
}
