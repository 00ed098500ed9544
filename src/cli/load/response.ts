/** What a command was answered, as a client of the HTTP interface sees it. */
import type { Reply } from '../../client/single-request.ts'
import { documentOf } from '../../client/problem-document.ts'
import { textFieldOf } from '../../std/errors/thrown.ts'

export type JobKind = 'command' | 'query'

/** One command to be sent; the same id and input however often it is sent. Or a query, which has no id. */
export interface Job {
  readonly kind: JobKind
  /** Counts commands and queries together from 0; a repeat has the index of its command. */
  readonly index: number
  /** The Idempotency-Key; empty for a query. */
  readonly id: string
  /** The input as JSON text; of a query, the parameters as they stand in its address. */
  readonly input: string
  /** When it should have gone out, on the monotonic clock in milliseconds. Latency is counted from here. */
  readonly dueAt: number
  /** True when the same command was sent before, on purpose. */
  readonly repeat: boolean
}

export type ResponseKind =
  /** 200, the command took effect, or the query is answered. */
  | 'committed'
  /** 200, refused by the rules of the business. */
  | 'rejected'
  /** 500 with an outcome: dead-lettered. */
  | 'failed'
  /** 202, accepted and not decided yet. */
  | 'pending'
  /** A problem document, or another status that is no outcome. */
  | 'problem'
  /** No whole answer came back. */
  | 'transport'

export interface JobResponse {
  readonly kind: ResponseKind
  /** The code of a rejection, failure or problem; the system's name of a transport error. */
  readonly code: string | null
  /** The HTTP status; 0 when none came. */
  readonly status: number
  /** The body, as it was received. */
  readonly body: string
  /** The position of the outcome; null when there is none. */
  readonly position: number | null
}

/** The last answer to a command, with its times on the monotonic clock. */
export interface CompletedJob {
  readonly job: Job
  readonly response: JobResponse
  /** When it first went out. */
  readonly sentAt: number
  readonly completedAt: number
}

export function parseReply({ status, text, error }: Reply): JobResponse {
  return status === 0 ? transportErrorResponse(error) : parseResponse(status, text)
}

/** What a reply with a whole body means. `status` is that of the response, or that of a line of a bulk response. */
export function parseResponse(status: number, body: string): JobResponse {
  const document = documentOf(body)
  const code = typeof document?.['code'] === 'string' ? document['code'] : null
  const position = typeof document?.['position'] === 'number' ? document['position'] : null
  const outcomeStatus = document?.['status']
  if (status === 202) return { kind: 'pending', code: null, status, body, position }
  // A dead-lettered command is answered 500 with its outcome; a problem document has a number as its status.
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
