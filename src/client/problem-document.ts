/** Reads the problem documents (RFC 9457) that a node creates in `edge/routes/problem-document.ts`. */
import type { ErrorCode } from '../std/errors/error-table.ts'
import type { Reply } from './single-request.ts'
import { wasNeverSent } from './network-error.ts'

export type Problem = Readonly<Record<string, unknown>> & { readonly code: ErrorCode }

export function problemOf({ text }: Reply): Problem | null {
  const document = documentOf(text)
  return typeof document?.['code'] === 'string' ? (document as Problem) : null
}

/** Returns true if Headrace has written the reply. The JSON of a proxy or a hook may also have a `code`. */
export const isFromHeadrace = (reply: Reply): boolean => String(problemOf(reply)?.['type']).startsWith('urn:headrace:error:')

export function documentOf(text: string): Readonly<Record<string, unknown>> | null {
  try {
    const value: unknown = JSON.parse(text)
    return typeof value === 'object' ? (value as Record<string, unknown> | null) : null
  } catch {
    return null
  }
}

/** The outcome of a rejected or failed command counts as served, even if its HTTP status is an error. */
export function isServed({ status, text }: Reply): boolean {
  if (status < 400) return true
  const outcome = documentOf(text)?.['status']
  return outcome === 'rejected' || outcome === 'failed'
}

/**
 * Returns true for the statuses with which a proxy reports a passing failure of the server behind it. Those from 520 on are
 * not standard. With 525 and 526, Cloudflare reports a TLS configuration that stays wrong. No such status proves that the
 * request never arrived, because the proxy may report only the last of several attempts.
 */
export const isGatewayStatus = (status: number): boolean =>
  (status >= 502 && status <= 504) || (status >= 520 && status !== 525 && status !== 526)

/** The error codes with a 5xx status which guarantee that the request wrote nothing. */
const notWrittenCodes: ReadonlySet<unknown> = new Set([
  'connections-full',
  'queue-full',
  'queue-slow',
  'key-blocked',
  'identify-failed',
  'not-ready',
])

/** Returns true if a request may have taken effect although its reply contains no outcome. */
export function mayHaveApplied(reply: Reply): boolean {
  const { status, error } = reply
  if (reply.repeated === true || reply.unreadable === true) return true
  // 303 is the only redirect status which means that the server has processed the request.
  if (reply.redirect?.followed === false) return status === 303
  if (status === 0) return !wasNeverSent(error)
  return status < 400 || (status >= 500 && !notWrittenCodes.has(problemOf(reply)?.code))
}
