/** Interprets the HTTP response of a service as a JSON result, a refusal, or a failure after which the call may have taken effect. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { jsonDepth } from '../../../std/json/json-checks.ts'
import { reasonInJson, reasonInText, withReason } from './service-reason.ts'

export interface HttpAnswer {
  readonly status: number
  /** Null if the body was empty. */
  readonly body: unknown
}

const responseDepthMax = 32
const retryableStatuses: ReadonlySet<number> = new Set([408, 425, 429])

type ResponseHeaders = Readonly<Record<string, string | readonly string[] | undefined>>

export function parseResponse(url: URL, status: number, headers: ResponseHeaders, text: string): HttpAnswer {
  const type = String(headers['content-type'] ?? '')
  const isPlain = (headers['content-encoding'] ?? 'identity') === 'identity'
  const { body, flaw } = parseBody(type, isPlain, text)
  if (status < 300 && flaw === undefined) return { status, body }

  const reason = reasonInJson(body) || (isPlain && !/^\s*(\{\s*\}|null)\s*$/.test(text) ? reasonInText(type, text) : '')
  if (status < 300) throw new HeadraceError('service-answer', withReason(`The response from ${url.origin} ${flaw}`, reason))
  // The status code alone determines the kind of a failure. The body is only informative, so an invalid body changes nothing.
  const code = typeof body === 'object' && body !== null && 'code' in body && typeof body.code === 'string' ? body.code : undefined
  const details = { status, ...(code === undefined ? {} : { code }) }
  const response = withReason(`${url.origin} responded with ${status}`, reason)
  if (status < 400) throw new HeadraceError('service-answer', `${response} Redirects are refused. Specify the final address.`, { details })
  if (status < 500 && !retryableStatuses.has(status))
    throw new HeadraceError('service-refused', withReason(`${url.origin} refused with ${status}`, reason), { details })
  const retryAfterMs = parseRetryAfterMs(headers['retry-after'])
  throw new HeadraceError('service-failed', `${response} The call may have taken effect.`, {
    details,
    ...(retryAfterMs === null ? {} : { retryAfterMs }),
  })
}

/** If the body is not acceptable JSON, `flaw` says why, and the body is null. */
function parseBody(type: string, isPlain: boolean, text: string): { readonly body: unknown; readonly flaw?: string } {
  if (text === '') return { body: null }
  if (!isPlain || !/^application\/([a-z.-]+\+)?json\b/i.test(type))
    return { body: null, flaw: `is not plain JSON (${type.slice(0, 80) || 'no type'})` }
  try {
    const body = JSON.parse(text) as unknown
    return jsonDepth(body, responseDepthMax) <= responseDepthMax
      ? { body }
      : { body: null, flaw: `is nested deeper than ${responseDepthMax}` }
  } catch {
    return { body: null, flaw: 'is not JSON' }
  }
}

/** Parses a `Retry-After` header, which contains either a number of seconds or a date (RFC 9110, section 10.2.3). */
function parseRetryAfterMs(value: string | readonly string[] | undefined): number | null {
  if (typeof value !== 'string') return null
  const ms = /^\d{1,9}$/.test(value) ? Number(value) * 1_000 : Date.parse(value) - Date.now()
  return Number.isFinite(ms) ? Math.max(0, ms) : null
}
