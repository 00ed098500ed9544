/** Waiting that its caller can end. */
import { HeadraceError } from '../std/errors/errors.ts'
import { withAbort } from '../std/async/timeout.ts'

/** Waits for a promise until the signal aborts. Throws 'wait-aborted'. What was waited for goes on. */
export function abortable<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  return withAbort(promise, signal, () => {
    throw new HeadraceError(
      'wait-aborted',
      'The caller stopped waiting. The command may still be applied. Resend it with the same id to make sure that it is applied and to get its outcome.',
      {
        cause: signal?.reason,
      },
    )
  })
}
