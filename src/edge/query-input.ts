/**
 * The input of a query, from the parameters of its address. A parameter is a text, and
 * a repeated one a list of texts. Three parameters are no fields, and say more:
 *
 * - `$json=a,b`: the values of these are JSON. One that is missing is null.
 * - `$list=a,b`: these are lists, also with one value or none.
 * - `$input=…`: the whole input as JSON, and no other parameter.
 *
 * No value stands in the address twice, so a hook or proxy that checks a parameter
 * has checked what the query gets. JSON is held to the rules of a body (`body.ts`).
 */
import { HeadraceError } from '../std/errors.ts'
import { jsonText } from '../std/json.ts'
import { parseBody } from './body.ts'

type Parameters = Readonly<Record<string, unknown>>

const invalid = (message: string): HeadraceError => new HeadraceError('parameter-invalid', message)

/** The input as JSON text. Throws 'parameter-invalid', 'body-not-json', 'body-too-deep' and 'body-forbidden-key'. */
export function queryInput(parameters: Parameters, depthMax: number): string {
  if (Object.hasOwn(parameters, '__proto__')) throw invalid('A parameter cannot be named __proto__.')
  if (parameters['$json'] === undefined && parameters['$list'] === undefined && parameters['$input'] === undefined)
    return JSON.stringify(parameters)
  const parsed = (name: string, text: unknown): unknown => {
    if (typeof text !== 'string') throw invalid(`The parameter ${name} must be one text of JSON.`)
    return parseBody(Buffer.from(text), depthMax, { name: `The parameter ${name}` })
  }
  const { $json, $list, $input, ...rest } = parameters
  if ($input !== undefined) {
    if (Object.keys(parameters).length > 1) throw invalid('$input is the whole input: send no other parameter with it.')
    return jsonText(parsed('$input', $input))
  }
  const fields = new Map(Object.entries(rest))
  for (const name of namesIn('$list', $list)) fields.set(name, [fields.get(name) ?? []].flat())
  for (const name of namesIn('$json', $json)) {
    const given = fields.get(name) ?? 'null'
    fields.set(name, Array.isArray(given) ? given.map((each) => parsed(name, each)) : parsed(name, given))
  }
  const text = jsonText(Object.fromEntries(fields))
  // The whole is deeper than its parts, and the name of a field may be a forbidden key.
  parsed('$json', text)
  return text
}

function namesIn(parameter: string, given: unknown): ReadonlySet<string> {
  const texts = [given ?? []].flat()
  const names = texts.flatMap((text) => (typeof text === 'string' ? text.split(',') : ['']))
  if (names.includes('')) throw invalid(`${parameter} takes the names of parameters, such as ${parameter}=page,ids.`)
  return new Set(names)
}
