/** The bound on the time of the app's own code. */
import { HeadraceError } from '../std/errors/errors.ts'
import { isThenable } from '../std/async/thenable.ts'
import { withTimeout } from '../std/async/timeout.ts'

/** Runs `action` and waits at most `ms` for it; its signal aborts when the time is up, and is made only when it is read. Throws 'handler-timeout'. */
export async function withUserCodeTimeout<T>(
  what: string,
  ms: number,
  action: (limit: { readonly signal: AbortSignal }) => Promise<T> | T,
  code: 'handler-timeout' | 'query-timeout' = 'handler-timeout',
): Promise<T> {
  const controller = new AbortController()
  const running = action(controller)
  if (!isThenable(running)) return running
  // A thenable of the app, such as a query that runs when it is awaited, may have nothing else of a promise.
  return withTimeout(Promise.resolve(running), ms, () => {
    const error = handlerTimeoutError(what, ms, code)
    controller.abort(error)
    throw error
  })
}

export function handlerTimeoutError(
  what: string,
  ms: number,
  code: 'handler-timeout' | 'query-timeout' = 'handler-timeout',
): HeadraceError {
  return new HeadraceError(code, `The ${what} did not finish within ${ms} ms. Limit how long it waits, or raise its timeout.`)
}
