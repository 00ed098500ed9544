/**
 * Defines the messages of the link, in both directions. Each message starts with its kind. In a message about a command
 * or request, the kind is followed by the *call number* that the edge assigned.
 */
import { type ErrorCode, errorTable } from '../std/errors/error-table.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'

/** Must change whenever a message format changes. An edge and an owner with different versions cannot communicate. */
export const linkVersion = 6

/** A call number that is never assigned. A reply with this number only shows that the owner is still reading from the edge. */
export const noCallNumber = 0

export const toOwner = {
  /** The handshake. Fields: protocol version, client id. The client id stays the same when the edge reconnects. */
  hello: 1,
  /** Fields: call number, flags, command name, id, tenant, caller, input, traceparent (empty if there is none). */
  command: 2,
  /** Asks the owner to persist a command. Field: call number. */
  persist: 3,
  /** Sends a request or operation. Fields: call number, method name, arguments as JSON. */
  request: 4,
  /** The caller of a request or a command has left. Field: the call number. */
  cancel: 5,
  /** The reply to `requestMetrics`. Field: the edge's metrics as JSON. */
  metrics: 6,
} as const

export const commandFlags = { patient: 1, again: 2, suspect: 4, prompt: 8 } as const

export const toEdge = {
  /** The reply to the handshake. Field: the app's description as JSON. */
  welcome: 1,
  /** Fields: call number, the outcome's status as an index into `statuses`, outcome document. */
  settled: 2,
  /** Field: call number. */
  persisted: 3,
  /** Fields: call number, error as JSON. */
  refused: 4,
  /** Fields: call number, result as JSON, or as plain text if its routing rule in `contract.ts` sets `text`. */
  result: 5,
  /** Asks the edge for its metrics, because another edge has requested the metrics of the whole node. */
  requestMetrics: 6,
} as const

/** A ping only asks for a reply. */
export const pingMethod = 'alive'

export const statuses = ['committed', 'rejected', 'failed'] as const

export function serializeError(error: unknown): string {
  if (!HeadraceError.is(error)) return JSON.stringify({ code: 'internal', message: errorMessage(error) })
  const { code, message, details, retryAfterMs } = error
  try {
    return JSON.stringify({ code, message, details, retryAfterMs })
  } catch {
    // The app may have put values into `details` that cannot be serialized. The caller still needs a reply, so omit the details.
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
