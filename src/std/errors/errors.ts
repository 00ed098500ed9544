/** The error that leaves Headrace: its code is one of `error-table.ts`. */
import { type ErrorCode, errorTable } from './error-table.ts'
import { errorMessage, fieldOf, isInstance, textFieldOf } from './thrown.ts'

export interface ErrorOptions {
  /** Facts for the reader and for programs, as plain data. Never secrets. */
  readonly details?: Readonly<Record<string, unknown>> | undefined
  /** When a retryable call is worth repeating, in milliseconds from now. */
  readonly retryAfterMs?: number | undefined
  readonly cause?: unknown
}

/** An error of Headrace: `code` is stable, `message` says what happened and what to do. */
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

  /** The same error by shape, so that two copies of the package in one process understand each other. */
  static is(error: unknown): error is HeadraceError {
    return (
      isInstance(error, Error) &&
      fieldOf(error, 'name') === 'HeadraceError' &&
      Object.hasOwn(errorTable, textFieldOf(error, 'code')) &&
      typeof fieldOf(error, 'message') === 'string'
    )
  }
}

/** An error of ours as it is; anything else under `code`, with its reason as the message. */
export function headraceErrorOf(thrown: unknown, code: ErrorCode): HeadraceError {
  return HeadraceError.is(thrown) ? thrown : new HeadraceError(code, errorMessage(thrown), { cause: thrown })
}

/** Whether TLS to a server has failed. That may pass, but at a first start it is a wrong setting. */
export function isTlsFailure(error: HeadraceError): boolean {
  return error.details?.['tls'] === true
}
