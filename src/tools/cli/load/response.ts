/** The requests of a load test, and the classification of their responses as an HTTP client sees them. */
import type { Reply } from '../../../client/single-request.ts'
import { documentOf } from '../../../client/problem-document.ts'
import { textFieldOf } from '../../../std/errors/thrown-values.ts'

export type JobKind = 'command' | 'query'

/** A command or a query to send. A command has the same id and input in every attempt. A query has no id. */
export interface Job {
  readonly kind: JobKind
  /** Starts at 0, and is shared by commands and queries. A repeat has the same index as the original. */
  readonly index: number
  /** The Idempotency-Key of a command. Empty for a query. */
  readonly id: string
  /** The input of a command as JSON text, or the parameters of a query as a URL query string. */
  readonly input: string
  /** When the job was scheduled to be sent, on the monotonic clock. Latency is measured from this time. */
  readonly dueAt: number
  /** True if this job deliberately sends a command a second time, to check idempotency. */
  readonly repeat: boolean
}

export type ResponseKind =
  /** Status 200: the command took effect, or the query returned its result. */
  | 'committed'
  /** Status 200: the app's business rules rejected the command. */
  | 'rejected'
  /** Status 500 with an outcome: the command failed and became a dead letter. */
  | 'failed'
  /** Status 202: the command was accepted, and has no outcome yet. */
  | 'pending'
  /** The response is an HTTP problem document, or any other response that contains no outcome. */
  | 'problem'
  /** No complete response was received. */
  | 'transport'

export interface JobResponse {
  readonly kind: ResponseKind
  /** The code of a rejection, a failure or a problem document. For a transport error, the system's error code or name. */
  readonly code: string | null
  /** The HTTP status, or 0 if no response was received. */
  readonly status: number
  /** The response body, exactly as it was received. */
  readonly body: string
  /** The command's position in the order of all commands. Null if the response contains no position. */
  readonly position: number | null
}

/** A command with its final response. The times are on the monotonic clock. */
export interface CompletedJob {
  readonly job: Job
  readonly response: JobResponse
  readonly sentAt: number
  readonly completedAt: number
}

export function parseReply({ status, text, error }: Reply): JobResponse {
  return status === 0 ? transportErrorResponse(error) : parseResponse(status, text)
}

/** The body must be complete. `status` is the HTTP status, or the status of one line of a bulk response. */
export function parseResponse(status: number, body: string): JobResponse {
  const document = documentOf(body)
  const code = typeof document?.['code'] === 'string' ? document['code'] : null
  const position = typeof document?.['position'] === 'number' ? document['position'] : null
  const outcomeStatus = document?.['status']
  if (status === 202) return { kind: 'pending', code: null, status, body, position }
  // A dead letter gets status 500 with its outcome. The field `status` is a string there, but a number in a problem document.
  if ((status === 200 || status === 500) && (outcomeStatus === 'committed' || outcomeStatus === 'rejected' || outcomeStatus === 'failed')) {
    return { kind: outcomeStatus, code, status, body, position }
  }
  return { kind: 'problem', code: code ?? `http-${status}`, status, body, position }
}

export function transportErrorResponse(error: unknown): JobResponse {
  return {
    kind: 'transport',
    code: textFieldOf(error, 'code') || textFieldOf(error, 'name') || 'unknown',
    status: 0,
    body: '',
    position: null,
  }
}
