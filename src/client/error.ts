/** The error that a client call throws when it cannot return a command's outcome or a query's result. */
import type { ErrorCode } from '../std/errors/error-table.ts'

export interface ClientErrorOptions {
  readonly id?: string | undefined
  readonly status?: number | undefined
  readonly problem?: Readonly<Record<string, unknown>> | undefined
  readonly cause?: unknown
}

/**
 * The error that a failed call throws. Three codes mean that a command may still take effect:
 *
 * - `outcome-unknown`: the command may or may not have been applied.
 * - `outcome-pending`: the command is stored durably, and will be applied.
 * - `wait-aborted`: the signal aborted the wait, but did not cancel the command.
 *
 * Every other code means that this call wrote nothing. An earlier call with the same id may still have been applied,
 * for example if the code is retryable.
 *
 * To get the outcome, repeat the call with the same input and `id`.
 *
 * The client does not use `HeadraceError`, because the error table of that class is larger than the whole client.
 */
export class ClientError extends Error {
  /** An error code from docs/reference/errors.md, or 'refused' if a server other than Headrace, such as a proxy, refused the request. */
  readonly code: ErrorCode | 'refused'
  /** The id of the command; undefined for a query. */
  readonly id: string | undefined
  /** The HTTP status of the last response, or 0 if there was no response. */
  readonly status: number
  /** The problem document (RFC 9457) that the node returned. For example, the document for 'input-invalid' contains `issues`. */
  readonly problem: Readonly<Record<string, unknown>> | undefined

  constructor(code: ErrorCode | 'refused', message: string, { id, status = 0, problem, cause }: ClientErrorOptions = {}) {
    super(message, cause === undefined ? undefined : { cause })
    this.name = 'ClientError'
    this.code = code
    this.id = id
    this.status = status
    this.problem = problem
  }
}
