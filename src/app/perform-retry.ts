/** Lets `perform` decide about its next attempt, by throwing one of the errors that this file creates. */
import { isDate } from 'node:util/types'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { checkOptions, refuseExtraArguments } from '../std/options/arguments.ts'

/** When the next attempt is due: after a delay, at a time since 1970, or never. Both numbers are milliseconds. */
export type NextAttempt = { readonly afterMs: number } | { readonly at: number } | 'never'

/** Use one of the options. Without a usable time in the future, the usual delay applies. */
export interface RetryLaterOptions {
  readonly afterMs?: number | undefined
  /** A `Date`, or milliseconds since 1970. */
  readonly at?: Date | number | undefined
  /** The value of a `Retry-After` header, which is a number of seconds or an HTTP date. */
  readonly retryAfter?: string | null | undefined
}

/** The symbol is registered, so that two copies of the package in one process agree. */
const mark = Symbol.for('headrace.next-attempt')

/**
 * Returns an error with which `perform` sets the time of its next attempt.
 *
 * ```ts
 * const response = await fetch(paymentsUrl, { method: 'POST', signal })
 * if (response.status === 429)
 *   throw retryLater('Too many requests', { retryAfter: response.headers.get('retry-after') })
 * ```
 *
 * The call counts as a failed attempt. The delay may exceed `retryMaxMs`, and is limited to 30 days. `reason` is a
 * message or an error.
 */
export function retryLater(reason: unknown, options: RetryLaterOptions): Error
export function retryLater(reason: unknown, options: RetryLaterOptions, ...extra: unknown[]): Error {
  refuseExtraArguments('retryLater(reason, options)', extra)
  checkOptions('retryLater()', options, ['afterMs', 'at', 'retryAfter'])
  const { afterMs, at, retryAfter } = options
  const time = isDate(at) ? at.getTime() : at
  const given = [afterMs, time, retryAfter].filter((each) => each != null)
  if (given.length > 1 || typeof (afterMs ?? time ?? 0) !== 'number')
    throw new HeadraceError('option-invalid', 'retryLater() takes one of afterMs (a number), at (a Date or a number) and retryAfter.')
  return marked(reason, afterMs != null ? { afterMs } : time != null ? { at: time } : parseRetryAfter(String(retryAfter).trim()))
}

/**
 * Returns an error with which `perform` ends its attempts.
 *
 * ```ts
 * const response = await fetch(paymentsUrl, { method: 'POST', signal })
 * // A retry cannot help here.
 * if (response.status === 401) throw giveUp('The API key has been revoked.')
 * ```
 *
 * The command's `onPerformFailed` then runs, or the command becomes a dead letter. `reason` is a message or an error.
 */
export function giveUp(reason: unknown): Error
export function giveUp(reason: unknown, ...extra: unknown[]): Error {
  refuseExtraArguments('giveUp(reason)', extra)
  return marked(reason ?? 'perform has given up.', 'never')
}

/** Returns undefined unless the value comes from `retryLater` or `giveUp`. */
export function nextAttemptOf(value: unknown): NextAttempt | undefined {
  try {
    return (value as { readonly [mark]?: NextAttempt } | null | undefined)?.[mark]
  } catch {
    // A thrown proxy can refuse every access.
    return undefined
  }
}

function marked(reason: unknown, next: NextAttempt): Error {
  const error = new Error(errorMessage(reason), typeof reason === 'string' ? {} : { cause: reason })
  return Object.defineProperty(error, mark, { value: next })
}

/** Follows RFC 9110, section 10.2.3. The oldest form of an HTTP date names no zone, but means GMT. */
function parseRetryAfter(text: string): NextAttempt {
  if (/^\d+(\.\d+)?$/.test(text)) return { afterMs: Number(text) * 1_000 }
  return { at: /\d\d:\d\d/.test(text) ? Date.parse(/:\d\d \d{4}$/.test(text) ? `${text} GMT` : text) : Number.NaN }
}
