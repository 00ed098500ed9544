/**
 * The request headers that mean something to Headrace:
 *
 * - `Idempotency-Key` (draft-ietf-httpapi-idempotency-key-header): a structured
 *   string, `"k1"`, or the bare characters; both name the same id. No id has a
 *   space, so ", " can only be where Node.js has joined repeated fields.
 * - `Prefer` (RFC 7240): `wait=N` and `respond-async`.
 */
import { HeadraceError } from '../../std/errors/errors.ts'

const idPattern = /^[\x21-\x7e]{1,128}$/
const quotedStringPattern = /^"((?:[^"\\]|\\["\\])*)"$/

/** A path cannot name '.' and '..', so they are no ids here. */
const isId = (id: string): boolean => idPattern.test(id) && id !== '.' && id !== '..'

/** Checks an id wherever it came from. Throws 'id-invalid'. */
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

/** Repeated fields that name one id count as one. Throws 'id-missing' and 'id-invalid'. */
export function readIdempotencyKey(header: string | readonly string[] | undefined): string {
  if (header === undefined) throw new HeadraceError('id-missing')
  const joined = typeof header === 'string' ? header : header.join(', ')
  if (!joined.startsWith('"') && isId(joined)) return joined
  const id = unquoted(joined)
  if (id !== joined) return checkId(id)
  // Some proxies join without the space, which only quoted keys can show.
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

/** The field itself, unless it is a quoted string. */
function unquoted(field: string): string {
  const match = quotedStringPattern.exec(field)
  if (match === null) return field
  const inner = match[1] as string
  return inner.includes('\\') ? inner.replace(/\\(.)/g, '$1') : inner
}

export interface Preference {
  /** Longest wait for the outcome, in milliseconds; 0 answers as soon as the command is durable. */
  readonly waitMs: number
  /** What the answer says it honoured, in the words of RFC 7240; undefined when the client asked for nothing. */
  readonly applied: string | undefined
}

/**
 * Reads Prefer. Of a preference given twice the first one counts; what cannot
 * be understood is ignored, as the RFC asks. `respond-async` alone does not
 * wait; together with `wait` it answers 202 when the wait is over, as every
 * wait does.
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
