/** Sets a deadline for an event that a test awaits, so that the test fails with a message that names the missing event. */
// Fake timers do not replace the functions that are imported from `node:timers`.
import { clearTimeout, setTimeout } from 'node:timers'

const deadlineMs = 60_000

/**
 * Rejects the event's promise after one minute of real time. Returns that same promise instead of a wrapper, because
 * some tests depend on the exact order of microtasks.
 */
export function withDeadline<T>(event: PromiseWithResolvers<T>, message: () => string): Promise<T> {
  const timer = setTimeout(() => event.reject(new Error(`After ${deadlineMs} ms, ${message()}.`)), deadlineMs).unref()
  const cancel = (): void => clearTimeout(timer)
  event.promise.then(cancel, cancel)
  return event.promise
}
