/** Header fields, whose names are the same however they are spelt: `fetch` would join two spellings to one value. */
import { fieldOf } from '../std/errors/thrown.ts'
import { ClientError } from './error.ts'
import type { GivenHeaders, HeaderFields } from './types.ts'

const validName = /^[\w!#$%&'*+.^`|~-]+$/
const invalidValue = /[\0\n\r\u0100-\uffff]/
const noHeaders: HeaderFields = Object.freeze({})

/**
 * A copy with each name once: the last one counts, and one without a value is not given.
 * Throws 'option-invalid' for what `fetch` would refuse, which would look like a broken connection.
 */
export function normalizeHeaders(headers: GivenHeaders | undefined): HeaderFields {
  if (headers === undefined || headers === null) return noHeaders
  const fields: Record<string, string> = {}
  const spellings = new Map<string, string>()
  for (const [name, value] of pairsOf(headers)) {
    if (value === undefined || value === null) continue
    // Such as the line end of a token from a file: not every `fetch` drops it.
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
  // Not by its class: each library and each realm has a `Headers` of its own.
  if (typeof fieldOf(headers, 'forEach') !== 'function') return Object.entries(headers)
  const pairs: Pair[] = []
  ;(headers as ReadonlyMap<string, string>).forEach((value, name) => void pairs.push([name, value]))
  return pairs
}

const invalidHeadersError = (reason: string): ClientError => new ClientError('option-invalid', `The headers cannot be sent: ${reason}.`)

/** `name` is in lower case. */
export function getHeader(fields: HeaderFields, name: string): string | undefined {
  for (const each in fields) if (each.toLowerCase() === name) return fields[each]
  return undefined
}

/** The fields but those with these names, which are in lower case. The same object when it has none of them. */
export function omitHeaders(fields: HeaderFields, names: readonly string[]): HeaderFields {
  for (const name in fields)
    if (names.includes(name.toLowerCase()))
      return Object.fromEntries(Object.entries(fields).filter(([each]) => !names.includes(each.toLowerCase())))
  return fields
}

/** Both, with `overrides` in the place of fields of the same name. */
export function mergeHeaders(fields: HeaderFields, overrides: HeaderFields): HeaderFields {
  const names = Object.keys(overrides).map((name) => name.toLowerCase())
  return { ...omitHeaders(fields, names), ...overrides }
}
