/**
 * Parses a plain request. A request is plain if it is a command, a bulk request or a query, if it fills exactly one
 * chunk of data, and if its request line and headers contain nothing that two HTTP parsers could interpret differently.
 *
 * This parser never refuses or repairs a request. It reports every other input as not plain, and Node's own parser
 * interprets that input. When in doubt, treat fewer requests as plain.
 */
import type { IncomingHttpHeaders } from 'node:http'

export interface PlainRequest {
  readonly kind: 'command' | 'lines' | 'query'
  readonly url: string
  readonly name: string
  readonly headers: IncomingHttpHeaders
  readonly body: Buffer
  /** The URL parameters of a query. Null for a command or a bulk request. */
  readonly parameters: Readonly<Record<string, string>> | null
}

export interface PlainLimits {
  readonly headerBytesMax: number
  readonly bodyBytesMax: number
}

const headEnd = Buffer.from('\r\n\r\n')
/**
 * Allows only CRLF line endings, no folded lines, no tabs and no non-ASCII bytes. The number of headers stays below the
 * count at which Node starts to drop headers.
 */
const plainHead =
  /^(?:POST \/commands\/\w[\w.-]{0,63}|GET \/queries\/\w[\w.-]{0,63}(?:\?[\w.~*+%=&$,-]+)?) HTTP\/1\.1\r\n(?:[\w-]+:[\x20-\x7e]*\r\n){1,100}$/
const plainParameter = /^(\$?\w+)=([^=]*)$/
const plainLength = /^[1-9]\d{0,8}$/
const plainType = /^application\/(json|x-ndjson)(?:; ?charset=utf-8)?$/i

/** Returns null unless the chunk is exactly one plain request. */
export function parsePlainRequest(chunk: Buffer, { headerBytesMax, bodyBytesMax }: PlainLimits): PlainRequest | null {
  const bodyAt = chunk.indexOf(headEnd) + headEnd.length
  if (bodyAt < headEnd.length || bodyAt > headerBytesMax) return null
  const head = chunk.toString('latin1', 0, bodyAt - 2)
  if (!plainHead.test(head)) return null
  const urlAt = head.indexOf(' ') + 1
  const url = head.slice(urlAt, head.indexOf(' ', urlAt))
  const headers = parseHeaders(head)
  if (headers?.host === undefined) return null
  const { 'content-type': type = '', 'content-length': length = '' } = headers
  const body = chunk.subarray(bodyAt)
  if (head.startsWith('GET')) return 'content-length' in headers || body.length > 0 ? null : parseQuery(url, headers, body)
  if (!plainLength.test(length) || Number(length) !== body.length || body.length > bodyBytesMax) return null
  const subtype = plainType.exec(type)?.[1]?.toLowerCase()
  if (subtype === undefined) return null
  return { kind: subtype === 'json' ? 'command' : 'lines', url, name: url.slice('/commands/'.length), headers, body, parameters: null }
}

/** Returns null if a header is repeated, or if a header affects how the connection is handled. */
function parseHeaders(head: string): IncomingHttpHeaders | null {
  const fields: Record<string, string> = {}
  for (let at = head.indexOf('\n') + 1; at < head.length;) {
    const colon = head.indexOf(':', at)
    const end = head.indexOf('\r', colon)
    const name = head.slice(at, colon).toLowerCase()
    const value = head.slice(colon + 1, end).trim()
    // The `in` check also rejects names that every object inherits, such as `__proto__`.
    if (name in fields || affectsTransport(name, value)) return null
    fields[name] = value
    at = end + 2
  }
  return fields
}

/** Returns true if the header changes how the rest of the request is read, or what happens to the connection. */
function affectsTransport(name: string, value: string): boolean {
  switch (name) {
    case 'connection':
      return value.toLowerCase() !== 'keep-alive'
    case 'proxy-connection':
    case 'transfer-encoding':
    case 'content-encoding':
    case 'expect':
    case 'upgrade':
    case 'trailer':
    case 'te':
      return true
    default:
      return false
  }
}

/** Returns null unless every parameter has a unique name, and a value whose percent-escapes are valid UTF-8. */
function parseQuery(url: string, headers: IncomingHttpHeaders, body: Buffer): PlainRequest | null {
  const [path = '', search] = url.split('?')
  const parameters: Record<string, string> = {}
  for (const parameter of search?.split('&') ?? []) {
    const [, name, value = ''] = plainParameter.exec(parameter) ?? []
    if (name === undefined || name in parameters) return null
    try {
      parameters[name] = decodeURIComponent(value.replaceAll('+', ' '))
    } catch {
      return null
    }
  }
  return { kind: 'query', url, name: path.slice('/queries/'.length), headers, body, parameters }
}
