/**
 * The input of a query as the parameters of its address; `edge/routes/query-input.ts` reads them.
 *
 * Each field is a parameter, and a list is a parameter for each member. All of that is
 * text, so two more parameters name the fields that are something else: `$json` and `$list`.
 * A node of a release knows neither, and still finds the parameters that it always got.
 * What cannot be parameters is `$input`, as JSON: an input without fields, and fields with odd names.
 */
import { isBareText, isValidParameterName, isWellFormedText } from '../std/net/query-parameter-text.ts'
import { errorMessage, isInstance } from '../std/errors/thrown.ts'
import { ClientError } from './error.ts'

export interface QueryParameters {
  /** Gives the schema what `app.query` would. */
  readonly exact: string
  /** Everything as text, and null left out, for a schema that parses text. Null when that is no other input, or would lose a part. */
  readonly asText: string | null
}

/** Throws 'parameter-invalid'. */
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
    // A filter whose empty list is left out would let everything through.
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

/** As `URLSearchParams` writes it, which React Native has only in part. */
function escaped(text: string): string {
  return encodeURIComponent(text).replace(/%20|[!'()]/g, (found) => (found === '%20' ? '+' : `%${found.charCodeAt(0).toString(16)}`))
}

/** What is left of the input in JSON. What JSON would drop or change without a word is refused. */
function jsonValueOf(input: unknown): unknown {
  if (input === undefined) throw new ClientError('parameter-invalid', 'A query needs an input: pass {} if it has no fields.')
  const paths = new Map<unknown, string>()
  function replacer(this: unknown, name: string, value: unknown): unknown {
    const parentPath = paths.get(this)
    const path = parentPath === undefined ? 'input' : `${parentPath}.${name}`
    // The schema can coerce their text.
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
