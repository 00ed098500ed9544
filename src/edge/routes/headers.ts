/**
 * Parses the request headers that Headrace interprets:
 *
 * - `Idempotency-Key` (draft-ietf-httpapi-idempotency-key-header). The value is a quoted structured string such as
 *   `"k1"`, or the same characters without quotes. Both forms mean the same id. An id cannot contain a space, so ", "
 *   appears only where Node.js has joined repeated headers.
 * - `Prefer` (RFC 7240), with the preferences `wait=N` and `respond-async`.
 */
import { HeadraceError } from '../../std/errors/errors.ts'

const idPattern = /^[\x21-\x7e]{1,128}$/
const quotedStringPattern = /^"((?:[^"\\]|\\["\\])*)"$/

/** '.' and '..' are not valid ids over HTTP, because they cannot be used as a segment of a URL path. */
const isId = (id: string): boolean => idPattern.test(id) && id !== '.' && id !== '..'

/** Throws 'id-invalid'. */
export function checkId(id: string): string {
  if (!isId(id)) {
    throw new HeadraceError('id-invalid', `The Idempotency-Key ${describeInvalidId(id)}. Use 1 to 128 visible ASCII characters.`)
  }
  return id
}

function describeInvalidId(id: string): string {
  if (id === '') return 'is empty'
  if (id === '.' || id === '..') return `cannot be '${id}'`
  const at = id.search(/[^\x21-\x7e]/)
  if (at < 0) return `has ${id.length} characters`
  return `has ${id[at] === ' ' ? 'a space' : 'a character that is not visible ASCII'} at position ${at + 1}`
}

/** Repeated headers with the same id count as one header. Throws 'id-missing' or 'id-invalid'. */
export function readIdempotencyKey(header: string | readonly string[] | undefined): string {
  if (header === undefined) throw new HeadraceError('id-missing')
  const joined = typeof header === 'string' ? header : header.join(', ')
  if (!joined.startsWith('"') && isId(joined)) return joined
  const id = unquoted(joined)
  if (id !== joined) return checkId(id)
  // Some proxies join repeated headers with a comma and no space. That can be detected only if the values are quoted.
  const fields = joined.split(joined.includes(', ') || !joined.startsWith('"') ? ', ' : /(?<="),(?=")/)
  const [first = ''] = fields
  const other = fields.find((field) => unquoted(field) !== unquoted(first))
  if (other === undefined) return parseIdField(first)
  const [one, two] = [first, other].map((field) => JSON.stringify(unquoted(field).slice(0, 128)))
  throw new HeadraceError(
    'id-invalid',
    `The request has ${fields.length} Idempotency-Key header fields with different keys: ${one} and ${two}. Send one key, and check whether a proxy adds its own.`,
  )
}

function parseIdField(field: string): string {
  const id = unquoted(field)
  if (id === field && field.startsWith('"'))
    throw new HeadraceError('id-invalid', 'The Idempotency-Key opens with a quotation mark but is not a quoted string; send "key" or key.')
  return checkId(id)
}

function unquoted(field: string): string {
  const match = quotedStringPattern.exec(field)
  if (match === null) return field
  const inner = match[1] as string
  return inner.includes('\\') ? inner.replace(/\\(.)/g, '$1') : inner
}

export interface Preference {
  /** With 0, the response is sent as soon as the command is durable. */
  readonly waitMs: number
  /** The value for the `Preference-Applied` response header (RFC 7240), or undefined if the client stated no supported preference. */
  readonly applied: string | undefined
}

/**
 * As RFC 7240 requires, the first occurrence of a repeated preference wins, and unrecognized preferences are ignored.
 * With `respond-async` alone, the request does not wait for the outcome. With both `respond-async` and `wait`, the
 * request gets 202 when the wait time expires, as it does with `wait` alone.
 */
export function readPrefer(
  header: string | readonly string[] | undefined,
  limits: { readonly waitMsDefault: number; readonly waitMsMax: number },
): Preference {
  if (header === undefined) return { waitMs: limits.waitMsDefault, applied: undefined }
  let waitSeconds: number | undefined
  let respondAsync = false
  for (const part of String(header).split(',')) {
    const [preference = ''] = part.split(';')
    const equals = preference.indexOf('=')
    const name = (equals < 0 ? preference : preference.slice(0, equals)).trim().toLowerCase()
    if (name === 'respond-async') respondAsync = true
    if (name === 'wait' && waitSeconds === undefined && equals >= 0) {
      const value = preference
        .slice(equals + 1)
        .trim()
        .replace(/^"(.*)"$/, '$1')
      if (/^\d{1,9}$/.test(value)) waitSeconds = Math.min(Number(value), Math.floor(limits.waitMsMax / 1_000))
    }
  }
  if (waitSeconds !== undefined)
    return { waitMs: waitSeconds * 1_000, applied: respondAsync ? `respond-async, wait=${waitSeconds}` : `wait=${waitSeconds}` }
  if (respondAsync) return { waitMs: 0, applied: 'respond-async' }
  return { waitMs: limits.waitMsDefault, applied: undefined }
}
