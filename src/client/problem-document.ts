/** The problem documents of a node (RFC 9457), as `edge/routes/problem-document.ts` makes them. */
import type { ErrorCode } from '../std/errors/error-table.ts'
import type { Reply } from './single-request.ts'
import { wasNeverSent } from './network-error.ts'

export type Problem = Readonly<Record<string, unknown>> & { readonly code: ErrorCode }

/** Null when the reply is another document, or none. */
export function problemOf({ text }: Reply): Problem | null {
  const document = documentOf(text)
  return typeof document?.['code'] === 'string' ? (document as Problem) : null
}

/** An object in JSON; null for everything else. */
export function documentOf(text: string): Readonly<Record<string, unknown>> | null {
  try {
    const value: unknown = JSON.parse(text)
    return typeof value === 'object' ? (value as Record<string, unknown> | null) : null
  } catch {
    return null
  }
}

/** Whether a final reply serves its request. The outcome of a rejected or failed command does, although its status is an error. */
export function isServed({ status, text }: Reply): boolean {
  if (status < 400) return true
  const outcome = documentOf(text)?.['status']
  return outcome === 'rejected' || outcome === 'failed'
}

/** Codes with a status from 500 that promise that this request wrote nothing. */
const notWrittenCodes: ReadonlySet<unknown> = new Set(['queue-full', 'queue-slow', 'key-blocked', 'identify-failed', 'not-ready'])

/** Whether a request that brought this reply, and no outcome, may have had its effect all the same. */
export function mayHaveApplied(reply: Reply): boolean {
  const { status, error } = reply
  if (reply.repeated === true || reply.unreadable === true) return true
  // 303 alone points to the result of a request that was carried out.
  if (reply.redirect?.followed === false) return status === 303
  if (status === 0) return !wasNeverSent(error)
  return status < 400 || (status >= 500 && !notWrittenCodes.has(problemOf(reply)?.code))
}
