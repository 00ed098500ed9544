/** The bound on the time of the app's own code. */
import { HeadraceError } from '../std/errors/errors.ts'
import { isThenable } from '../std/async/thenable.ts'
import { within } from '../std/async/timeout.ts'

/** Runs `action` and waits at most `ms` for it; its signal aborts when the time is up, and is made only when it is read. Throws 'handler-timeout'. */
export async function withinTime<T>(
  what: string,
  ms: number,
  action: (limit: { readonly signal: AbortSignal }) => Promise<T> | T,
  code: 'handler-timeout' | 'query-timeout' = 'handler-timeout',
): Promise<T> {
  const control = new AbortController()
  const running = action(control)
  if (!isThenable(running)) return running
  // A thenable of the app, such as a query that runs when it is awaited, may have nothing else of a promise.
  return within(Promise.resolve(running), ms, () => {
    const error = handlerTimeout(what, ms, code)
    control.abort(error)
    throw error
  })
}

export function handlerTimeout(what: string, ms: number, code: 'handler-timeout' | 'query-timeout' = 'handler-timeout'): HeadraceError {
  return new HeadraceError(code, `The ${what} did not finish within ${ms} ms. Limit how long it waits, or raise its timeout.`)
}
