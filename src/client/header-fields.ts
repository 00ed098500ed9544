/** Compares header names case-insensitively, because `fetch` would join two spellings of a name into one header. */
import { fieldOf } from '../std/errors/thrown-values.ts'
import { ClientError } from './error.ts'
import type { GivenHeaders, HeaderFields } from './types.ts'

const validName = /^[\w!#$%&'*+.^`|~-]+$/
const invalidValue = /[\0\n\r\u0100-\uffff]/
const noHeaders: HeaderFields = Object.freeze({})

/**
 * The last value of a name wins, and null or undefined values are skipped. Throws 'option-invalid' for a header that
 * `fetch` would refuse, because the error from `fetch` would look like a broken connection.
 */
export function normalizeHeaders(headers: GivenHeaders | undefined): HeaderFields {
  if (headers === undefined || headers === null) return noHeaders
  const fields: Record<string, string> = {}
  const spellings = new Map<string, string>()
  for (const [name, value] of pairsOf(headers)) {
    if (value === undefined || value === null) continue
    // A token that was read from a file may end in a newline, and not every `fetch` implementation trims whitespace.
    const text = String(value).replace(/^[\t\n\r ]+|[\t\n\r ]+$/g, '')
    if (typeof name !== 'string' || !validName.test(name)) throw invalidHeadersError(`${JSON.stringify(name)} is not a valid header name`)
    if (invalidValue.test(text)) throw invalidHeadersError(`the value of ${name} has a line break, or a character outside Latin-1`)
    const previousSpelling = spellings.get(name.toLowerCase())
    if (previousSpelling !== undefined) delete fields[previousSpelling]
    spellings.set(name.toLowerCase(), name)
    fields[name] = text
  }
  return fields
}

type Pair = readonly (string | undefined | null)[]

function pairsOf(headers: GivenHeaders): readonly Pair[] {
  if (typeof headers !== 'object' || (Array.isArray(headers) && !headers.every((pair) => Array.isArray(pair) && pair.length === 2)))
    throw invalidHeadersError('pass an object, a Headers, or a list of [name, value]')
  if (Array.isArray(headers)) return headers
  // `instanceof` would not work, because each library and each realm has its own `Headers` class.
  if (typeof fieldOf(headers, 'forEach') !== 'function') return Object.entries(headers)
  const pairs: Pair[] = []
  ;(headers as ReadonlyMap<string, string>).forEach((value, name) => void pairs.push([name, value]))
  return pairs
}

const invalidHeadersError = (reason: string): ClientError => new ClientError('option-invalid', `The headers cannot be sent: ${reason}.`)

/** `name` must be lowercase. */
export function getHeader(fields: HeaderFields, name: string): string | undefined {
  for (const each in fields) if (each.toLowerCase() === name) return fields[each]
  return undefined
}

/** `names` must be lowercase. Returns the same object if there is nothing to remove. */
export function omitHeaders(fields: HeaderFields, names: readonly string[]): HeaderFields {
  for (const name in fields)
    if (names.includes(name.toLowerCase()))
      return Object.fromEntries(Object.entries(fields).filter(([each]) => !names.includes(each.toLowerCase())))
  return fields
}

export function mergeHeaders(fields: HeaderFields, overrides: HeaderFields): HeaderFields {
  const names = Object.keys(overrides).map((name) => name.toLowerCase())
  return { ...omitHeaders(fields, names), ...overrides }
}
