/** Defines `HeadraceError`, the class of all errors that Headrace reports. The error codes are listed in `error-table.ts`. */
import { type ErrorCode, errorTable } from './error-table.ts'
import { errorMessage, fieldOf, isInstance, textFieldOf } from './thrown-values.ts'

export interface ErrorOptions {
  /** Additional information for people and programs, as plain data. It never contains secrets. */
  readonly details?: Readonly<Record<string, unknown>> | undefined
  /** How long to wait before retrying a retryable call, in milliseconds. */
  readonly retryAfterMs?: number | undefined
  readonly cause?: unknown
}

/** An error reported by Headrace. `code` is stable across versions, and `message` says what happened and what to do. */
export class HeadraceError extends Error {
  readonly code: ErrorCode
  readonly details: Readonly<Record<string, unknown>> | undefined
  readonly retryAfterMs: number | undefined

  constructor(code: ErrorCode, message?: string, options: ErrorOptions = {}) {
    const known = errorTable[code]
    super(message ?? `${known.title}. ${known.remedy}`, options.cause === undefined ? undefined : { cause: options.cause })
    this.name = 'HeadraceError'
    this.code = code
    this.details = options.details
    this.retryAfterMs = options.retryAfterMs
  }

  get status(): number {
    return errorTable[this.code].status
  }

  get retryable(): boolean {
    return errorTable[this.code].retryable
  }

  /**
   * Returns true if `error` is a `HeadraceError`. Checks the shape instead of the class, so that two copies of the
   * package in one process recognize each other's errors.
   */
  static is(error: unknown): error is HeadraceError {
    return (
      isInstance(error, Error) &&
      fieldOf(error, 'name') === 'HeadraceError' &&
      Object.hasOwn(errorTable, textFieldOf(error, 'code')) &&
      typeof fieldOf(error, 'message') === 'string'
    )
  }
}

/** Returns a `HeadraceError` unchanged, and wraps any other thrown value in a new one with the given `code`. */
export function headraceErrorOf(thrown: unknown, code: ErrorCode): HeadraceError {
  return HeadraceError.is(thrown) ? thrown : new HeadraceError(code, errorMessage(thrown), { cause: thrown })
}

/** A failed TLS connection may be transient, but on the first start it indicates a wrong setting. */
export function isTlsFailure(error: HeadraceError): boolean {
  return error.details?.['tls'] === true
}
