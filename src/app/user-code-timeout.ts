/** Enforces timeouts on calls to the app's code. */
import { HeadraceError } from '../std/errors/errors.ts'
import { isThenable } from '../std/async/thenable.ts'
import { withTimeout } from '../std/async/timeout.ts'

/**
 * After `ms`, aborts the signal of `action` and throws `code`. The signal is created only if `action` reads it.
 * `option` names the option that sets `ms`.
 */
export async function withUserCodeTimeout<T>(
  what: string,
  ms: number,
  action: (limit: { readonly signal: AbortSignal }) => Promise<T> | T,
  code: 'handler-timeout' | 'query-timeout' = 'handler-timeout',
  option?: string,
): Promise<T> {
  const controller = new AbortController()
  const running = action(controller)
  if (!isThenable(running)) return running
  // The app may return a thenable that has only `then`, such as a query that runs when it is awaited.
  return withTimeout(Promise.resolve(running), ms, () => {
    const error = handlerTimeoutError(what, ms, code, option)
    controller.abort(error)
    throw error
  })
}

export function handlerTimeoutError(
  what: string,
  ms: number,
  code: 'handler-timeout' | 'query-timeout' = 'handler-timeout',
  option = 'its timeoutMs',
): HeadraceError {
  return new HeadraceError(code, `The ${what} did not finish within ${ms} ms. Limit how long it waits, or raise ${option}.`)
}
