/** What a call throws when it has no outcome and no answer to give. */
import type { ErrorCode } from '../std/errors/error-table.ts'

export interface ClientErrorOptions {
  readonly id?: string | undefined
  readonly status?: number | undefined
  readonly problem?: Readonly<Record<string, unknown>> | undefined
  readonly cause?: unknown
}

/**
 * A call that failed. Of a command, three codes say that it may take effect all
 * the same:
 *
 * - `outcome-unknown`: it may have been applied or not.
 * - `outcome-pending`: it is safe, and will be applied.
 * - `wait-aborted`: the signal ended the wait, not the command.
 *
 * After every other code, this call wrote nothing. An earlier call with the same id
 * may have been applied, for example if the code is retryable.
 *
 * To learn the outcome, call it again with the same input and `id`.
 *
 * (The class is its own: the table of HeadraceError is longer than this client.)
 */
export class ClientError extends Error {
  /** A code of docs/reference/errors.md, or 'refused' where something else than Headrace answered. */
  readonly code: ErrorCode | 'refused'
  /** The id of the command; undefined for a query. */
  readonly id: string | undefined
  /** The HTTP status of the last answer; 0 when there was none. */
  readonly status: number
  /** The problem document of the node, such as with `issues` for 'input-invalid'. */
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
