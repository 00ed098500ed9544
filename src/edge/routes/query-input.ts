/**
 * Builds the input of a query from its URL parameters. A parameter becomes a string field, and a repeated parameter
 * becomes a list of strings. Three special parameters do not become fields:
 *
 * - `$json=a,b`: the values of the named parameters are JSON. A missing parameter becomes null. A value that is not
 *   JSON stays a string.
 * - `$list=a,b`: the named parameters are lists, even if they have one value or none.
 * - `$input=…`: JSON for data that parameters cannot express. This is either an input that is not an object, or the
 *   fields whose names are not valid parameter names.
 *
 * Each value appears in the URL only once, and only under its own name. So a hook or proxy that checks a parameter has
 * checked the value that the query receives. JSON values must follow the same rules as a request body
 * (`std/json/json-body.ts`).
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { jsonText } from '../../std/json/json-checks.ts'
import { isBareText, isValidParameterName } from '../../std/net/query-parameter-text.ts'
import { parseBody } from '../../std/json/json-body.ts'

type Parameters = Readonly<Record<string, unknown>>

const invalid = (message: string): HeadraceError => new HeadraceError('parameter-invalid', message)

/** Returns the query's input as JSON text. Throws 'parameter-invalid', 'body-not-json', 'body-too-deep' or 'body-forbidden-key'. */
export function parseQueryInput(parameters: Parameters, depthMax: number): string {
  if (Object.hasOwn(parameters, '__proto__')) throw invalid('A parameter cannot be named __proto__.')
  if (parameters['$json'] === undefined && parameters['$list'] === undefined && parameters['$input'] === undefined)
    return JSON.stringify(parameters)
  const parseParameter = (name: string, text: unknown): unknown => {
    if (typeof text !== 'string') throw invalid(`The parameter ${name} must be sent once, as JSON.`)
    return parseBody(Buffer.from(text), depthMax, `The parameter ${name}`)
  }
  const { $json, $list, $input, ...rest } = parameters
  const fields = new Map(Object.entries(rest))
  const extra = $input === undefined ? {} : parseParameter('$input', $input)
  if (typeof extra !== 'object' || extra === null || Array.isArray(extra)) {
    if (Object.keys(parameters).length > 1) throw invalid('$input is the whole input: send no other parameter with it.')
    return jsonText(extra)
  }
  for (const name of namesIn('$list', $list)) fields.set(name, [fields.get(name) ?? []].flat())
  const parseMember = (name: string, text: unknown): unknown => {
    if (isBareText(text)) return text
    const value = parseParameter(name, text)
    if (isBareText(value)) throw invalid(`Send the value of the parameter ${name} without quotation marks.`)
    return value
  }
  for (const name of namesIn('$json', $json)) {
    const raw = fields.get(name) ?? 'null'
    fields.set(name, Array.isArray(raw) ? raw.map((each) => parseMember(name, each)) : parseMember(name, raw))
  }
  for (const [name, value] of Object.entries(extra)) {
    if (isValidParameterName(name) || fields.has(name))
      throw invalid(`$input cannot contain the field ${JSON.stringify(name.slice(0, 64))}: send it as a parameter of that name.`)
    fields.set(name, value)
  }
  const text = jsonText(Object.fromEntries(fields))
  // The assembled input is nested more deeply than the parameter values, and a field name may be a forbidden JSON key.
  parseParameter('$json', text)
  return text
}

function namesIn(parameter: string, value: unknown): ReadonlySet<string> {
  const texts = [value ?? []].flat()
  const names = texts.flatMap((text) => (typeof text === 'string' ? text.split(',') : ['']))
  if (names.includes('')) throw invalid(`${parameter} takes the names of parameters, such as ${parameter}=page,ids.`)
  return new Set(names)
}
