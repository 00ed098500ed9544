/**
 * Encodes the input of a query as URL parameters. `edge/routes/query-input.ts` decodes them.
 *
 * Each field becomes a parameter, and a list becomes one parameter per element. Parameters are strings, so two extra
 * parameters, `$json` and `$list`, name the fields that have other types.
 *
 * Data that cannot be encoded as ordinary parameters is sent as JSON in `$input`. This applies to an input that is not
 * an object, and to fields with unusual names.
 */
import { isBareText, isValidParameterName, isWellFormedText } from '../std/net/query-parameter-text.ts'
import { errorMessage, isInstance } from '../std/errors/thrown-values.ts'
import { ClientError } from './error.ts'

export interface QueryParameters {
  /** Preserves the types of all values, so the schema receives the same input as from `app.query`. */
  readonly exact: string
  /**
   * An alternative for a schema that parses strings: every value is a string, and null fields are omitted. Null if it
   * would equal `exact`, or would lose part of the input.
   */
  readonly asText: string | null
}

/** Throws 'parameter-invalid' if the input cannot be sent. */
export function parametersOf(input: unknown): QueryParameters {
  const value = jsonValueOf(input)
  if (!isObject(value) || Array.isArray(value)) return { exact: asInput(value), asText: null }
  const exact: string[] = []
  const asText: string[] = []
  const json: string[] = []
  const list: string[] = []
  const irregularFields: [string, unknown][] = []
  let fitsText = true
  for (const [name, field] of Object.entries(value)) {
    const members: readonly unknown[] = Array.isArray(field) ? field : [field]
    const isJson = !members.every(isWellFormedText)
    const isList = Array.isArray(field) && members.length < 2
    if (!isValidParameterName(name) && (isJson || isList || name.startsWith('$') || !isWellFormedText(name))) {
      irregularFields.push([name, field])
      fitsText = false
      continue
    }
    const key = escaped(name)
    if (isJson) json.push(key)
    if (isList) list.push(key)
    // URL parameters that are plain strings cannot represent empty lists, objects, or null in a list. Omitting an empty list is
    // unsafe, because a filter without its list would match everything.
    if (members.length === 0 || members.some(isObject) || (Array.isArray(field) && members.includes(null))) fitsText = false
    for (const member of field === null ? [] : members) {
      const parameter = `${key}=${escaped(isJson && !isBareText(member) ? JSON.stringify(member) : (member as string))}`
      exact.push(parameter)
      if (member !== null) asText.push(isWellFormedText(member) ? `${key}=${escaped(member)}` : parameter)
    }
  }
  if (irregularFields.length > 0) exact.push(asInput(Object.fromEntries(irregularFields)))
  if (json.length > 0) exact.push(`$json=${json.join(',')}`)
  if (list.length > 0) exact.push(`$list=${list.join(',')}`)
  return { exact: exact.join('&'), asText: fitsText && json.length + list.length > 0 ? asText.join('&') : null }
}

const asInput = (value: unknown): string => `$input=${escaped(JSON.stringify(value))}`

const isObject = (value: unknown): value is object => typeof value === 'object' && value !== null

/** Escapes text like `URLSearchParams` does. That class is not used, because React Native implements it only partially. */
function escaped(text: string): string {
  return encodeURIComponent(text).replace(/%20|[!'()]/g, (found) => (found === '%20' ? '+' : `%${found.charCodeAt(0).toString(16)}`))
}

/** Throws 'parameter-invalid' for values that a round trip through JSON would silently drop or change. */
function jsonValueOf(input: unknown): unknown {
  if (input === undefined) throw new ClientError('parameter-invalid', 'A query needs an input: pass {} if it has no fields.')
  const paths = new Map<unknown, string>()
  function replacer(this: unknown, name: string, value: unknown): unknown {
    const parentPath = paths.get(this)
    const path = parentPath === undefined ? 'input' : `${parentPath}.${name}`
    // Send bigints and non-finite numbers as strings, which the schema can coerce back.
    if (typeof value === 'bigint' || (typeof value === 'number' && !Number.isFinite(value))) return String(value)
    if (typeof value !== 'function' && typeof value !== 'symbol' && !isObject(value)) return value
    const kind = Object.prototype.toString.call(value).slice('[object '.length, -1)
    if (kind !== 'Object' && kind !== 'Array')
      throw new ClientError('parameter-invalid', `The query cannot be sent: ${path} is a ${kind}. Pass plain objects, lists and values.`)
    paths.set(value, path)
    return value
  }
  try {
    return JSON.parse(JSON.stringify(input, replacer))
  } catch (error) {
    if (isInstance(error, ClientError)) throw error
    throw new ClientError('parameter-invalid', `The query cannot be sent: its input cannot be serialized as JSON. ${errorMessage(error)}`, {
      cause: error,
    })
  }
}
