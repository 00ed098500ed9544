/** Interprets the HTTP response of a service as a JSON result, a refusal, or a failure after which the call may have taken effect. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { jsonDepth } from '../../std/json/json-checks.ts'

export interface HttpAnswer {
  readonly status: number
  /** The parsed JSON body of the response. Null if the body was empty. */
  readonly body: unknown
}

const responseDepthMax = 32
/** The 4xx status codes that indicate a transient failure. */
const retryableStatuses: ReadonlySet<number> = new Set([408, 425, 429])

type ResponseHeaders = Readonly<Record<string, string | readonly string[] | undefined>>

export function parseResponse(url: URL, status: number, headers: ResponseHeaders, text: string): HttpAnswer {
  if (status >= 300 && status < 400)
    throw new HeadraceError(
      'service-answer',
      `${url.origin} redirects (${status}), and redirects are refused. Specify the final address.`,
      {
        details: { status },
      },
    )
  if (status >= 500 || retryableStatuses.has(status)) {
    const retryAfterMs = parseRetryAfterMs(headers['retry-after'])
    throw new HeadraceError('service-failed', `${url.origin} responded with ${status}. The call may have taken effect.`, {
      details: { status },
      ...(retryAfterMs === null ? {} : { retryAfterMs }),
    })
  }
  const body = text === '' ? null : parseBody(url, headers, text, status)
  if (status < 300) return { status, body }
  const code = typeof body === 'object' && body !== null && 'code' in body && typeof body.code === 'string' ? body.code : undefined
  throw new HeadraceError('service-refused', `${url.origin} refused: ${status}${code === undefined ? '' : ` ${code.slice(0, 64)}`}.`, {
    details: { status, ...(code === undefined ? {} : { code }) },
  })
}

function parseBody(url: URL, headers: ResponseHeaders, text: string, status: number): unknown {
  const type = String(headers['content-type'] ?? '')
  const encoding = headers['content-encoding'] ?? 'identity'
  // The status code alone identifies a refusal. The body of a refusal is only informative, so an invalid body is not an error.
  const refused = status >= 400
  if (encoding !== 'identity' || !/^application\/([a-z.-]+\+)?json\b/i.test(type)) {
    if (refused) return null
    throw new HeadraceError('service-answer', `The response from ${url.origin} is not plain JSON: ${type.slice(0, 80) || 'no type'}.`)
  }
  try {
    const body = JSON.parse(text) as unknown
    if (jsonDepth(body, responseDepthMax) <= responseDepthMax) return body
  } catch (error) {
    if (refused) return null
    throw new HeadraceError('service-answer', `The response from ${url.origin} is not JSON.`, { cause: error })
  }
  if (refused) return null
  throw new HeadraceError('service-answer', `The response from ${url.origin} is nested deeper than ${responseDepthMax}.`)
}

/** Parses a `Retry-After` header, which contains either a number of seconds or a date (RFC 9110, section 10.2.3). */
function parseRetryAfterMs(value: string | readonly string[] | undefined): number | null {
  if (typeof value !== 'string') return null
  const ms = /^\d{1,9}$/.test(value) ? Number(value) * 1_000 : Date.parse(value) - Date.now()
  return Number.isFinite(ms) ? Math.max(0, ms) : null
}
