/** A wait that the caller can cancel with an `AbortSignal`. */
import { HeadraceError } from '../std/errors/errors.ts'
import { withAbort } from '../std/async/timeout.ts'

/** Throws 'wait-aborted' if the signal aborts first. The underlying operation keeps running. */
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
