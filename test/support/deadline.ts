/** A deadline for an event that a test awaits, so that the failure says what did not happen. */
// Fake clocks do not replace these imports.
import { clearTimeout, setTimeout } from 'node:timers'
import type { Deferred } from '../../src/std/async/deferred.ts'

const deadlineMs = 60_000

/** Rejects the event after a minute of real time. Returns the event's own promise, because some tests depend on the exact microtask. */
export function withDeadline<T>(event: Deferred<T>, message: () => string): Promise<T> {
  const timer = setTimeout(() => event.reject(new Error(`After ${deadlineMs} ms, ${message()}.`)), deadlineMs).unref()
  const cancel = (): void => clearTimeout(timer)
  event.promise.then(cancel, cancel)
  return event.promise
}
