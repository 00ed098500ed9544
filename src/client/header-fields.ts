/** Header fields, whose names are the same however they are spelt: `fetch` would join two spellings to one value. */
import { fieldOf } from '../std/errors/thrown.ts'
import { ClientError } from './error.ts'
import type { GivenHeaders, HeaderFields } from './types.ts'

const validName = /^[\w!#$%&'*+.^`|~-]+$/
const invalidValue = /[\0\n\r\u0100-\uffff]/
const none: HeaderFields = Object.freeze({})

/**
 * A copy with each name once: the last one counts, and one without a value is not given.
 * Throws 'option-invalid' for what `fetch` would refuse, which would look like a broken connection.
 */
export function fieldsOf(given: GivenHeaders | undefined): HeaderFields {
  if (given === undefined || given === null) return none
  const fields: Record<string, string> = {}
  const spellings = new Map<string, string>()
  for (const [name, value] of pairsOf(given)) {
    if (value === undefined || value === null) continue
    // Such as the line end of a token from a file: not every `fetch` drops it.
    const text = String(value).replace(/^[\t\n\r ]+|[\t\n\r ]+$/g, '')
    if (typeof name !== 'string' || !validName.test(name)) throw refusal(`${JSON.stringify(name)} is not a valid header name`)
    if (invalidValue.test(text)) throw refusal(`the value of ${name} has a line break, or a character outside Latin-1`)
    const before = spellings.get(name.toLowerCase())
    if (before !== undefined) delete fields[before]
    spellings.set(name.toLowerCase(), name)
    fields[name] = text
  }
  return fields
}

type Pair = readonly (string | undefined | null)[]

function pairsOf(given: GivenHeaders): readonly Pair[] {
  if (typeof given !== 'object' || (Array.isArray(given) && !given.every((pair) => Array.isArray(pair) && pair.length === 2)))
    throw refusal('pass an object, a Headers, or a list of [name, value]')
  if (Array.isArray(given)) return given
  // Not by its class: each library and each realm has a `Headers` of its own.
  if (typeof fieldOf(given, 'forEach') !== 'function') return Object.entries(given)
  const pairs: Pair[] = []
  ;(given as ReadonlyMap<string, string>).forEach((value, name) => void pairs.push([name, value]))
  return pairs
}

const refusal = (why: string): ClientError => new ClientError('option-invalid', `The headers cannot be sent: ${why}.`)

/** `name` is in lower case. */
export function fieldIn(fields: HeaderFields, name: string): string | undefined {
  for (const each in fields) if (each.toLowerCase() === name) return fields[each]
  return undefined
}

/** The fields but those with these names, which are in lower case. The same object when it has none of them. */
export function without(fields: HeaderFields, names: readonly string[]): HeaderFields {
  for (const name in fields)
    if (names.includes(name.toLowerCase()))
      return Object.fromEntries(Object.entries(fields).filter(([each]) => !names.includes(each.toLowerCase())))
  return fields
}

/** Both, with `own` in the place of fields of the same name. */
export function overridden(fields: HeaderFields, own: HeaderFields): HeaderFields {
  const names = Object.keys(own).map((name) => name.toLowerCase())
  return { ...without(fields, names), ...own }
}
