/**
 * The messages of the link, in both directions. Each begins with its kind; those
 * about a command or a request go on with the number that the edge gave it.
 */
import { type ErrorCode, errorTable } from '../std/errors/error-table.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown.ts'

/** Changes with every change of a message: an edge and an owner of different versions do not understand each other. */
export const linkVersion = 5

/** The number of no message: an answer to it says only that the owner reads what the edge sends. */
export const noCallNumber = 0

export const toOwner = {
  /** version, client: a number that stays the same when the edge connects again */
  hello: 1,
  /** number, flags, command, id, tenant, caller, input, traceparent (empty for none) */
  command: 2,
  /** number */
  persist: 3,
  /** number, method, arguments as JSON */
  request: 4,
  /** number: nobody waits for this request any more */
  cancel: 5,
  /** the figures that `requestMetrics` asked for, as JSON */
  metrics: 6,
} as const

export const commandFlags = { patient: 1, again: 2, suspect: 4, prompt: 8 } as const

export const toEdge = {
  /** what the app is, as JSON */
  welcome: 1,
  /** number, index of the status, outcome document */
  settled: 2,
  /** number */
  persisted: 3,
  /** number, error as JSON: of a command or a request */
  refused: 4,
  /** number, answer as JSON, or as it is (`text` in the tables of `contract.ts`) */
  result: 5,
  /** another edge wants the figures of the whole node */
  requestMetrics: 6,
} as const

/** A request for nothing but an answer. An owner of an earlier version refuses it, which says as much. */
export const pingMethod = 'alive'

export const statuses = ['committed', 'rejected', 'failed'] as const

export function serializeError(error: unknown): string {
  if (!HeadraceError.is(error)) return JSON.stringify({ code: 'internal', message: errorMessage(error) })
  const { code, message, details, retryAfterMs } = error
  try {
    return JSON.stringify({ code, message, details, retryAfterMs })
  } catch {
    // The app may have put anything into the details, and its caller waits for an answer.
    return JSON.stringify({ code, message, retryAfterMs })
  }
}

export function deserializeError(text: string): HeadraceError {
  const { code, message, details, retryAfterMs } = JSON.parse(text) as {
    code: string
    message: string
    details?: Record<string, unknown>
    retryAfterMs?: number
  }
  return new HeadraceError((code in errorTable ? code : 'internal') as ErrorCode, message, {
    ...(details === undefined ? {} : { details }),
    ...(retryAfterMs === undefined ? {} : { retryAfterMs }),
  })
}
