/** One call of a command or a query, as a request for the node, for curl, and for `headrace/client`. */
import { parametersOf } from '../../../../client/query-parameters.ts'
import type { ConsoleCall } from '../../../../edge/console/contract.ts'
import { shellWord } from '../../../../std/text/shell-quoting.ts'

export interface Call {
  readonly kind: 'command' | 'query'
  readonly name: string
  readonly input: unknown
  /** The idempotency key of a command. */
  readonly id: string
  /** The headers that identify the caller. */
  readonly headers: Readonly<Record<string, string>>
}

/** A command that has no outcome after this time gets the response 202, in seconds. */
const waitSeconds = 10

function pathOf({ kind, name, input }: Call): string {
  if (kind === 'command') return `commands/${name}`
  const search = parametersOf(input).exact
  return `queries/${name}${search === '' ? '' : `?${search}`}`
}

const commandHeaders = ({ id }: Call) => ({ 'Idempotency-Key': id, 'Content-Type': 'application/json' })

export function requestOf(call: Call): ConsoleCall {
  if (call.kind === 'query') return { path: pathOf(call), headers: call.headers }
  const headers = { ...call.headers, ...commandHeaders(call), Prefer: `wait=${waitSeconds}` }
  return { path: pathOf(call), headers, body: JSON.stringify(call.input) }
}

export function curlOf(call: Call, url: string): string {
  const isCommand = call.kind === 'command'
  const headers = Object.entries({ ...(isCommand && commandHeaders(call)), ...call.headers })
  return [
    `curl ${shellWord(`${url}/${pathOf(call)}`)}`,
    ...headers.map(([name, value]) => `-H ${shellWord(`${name}: ${value}`)}`),
    ...(isCommand ? [`-d ${shellWord(JSON.stringify(call.input))}`] : []),
  ].join(' \\\n  ')
}

export function clientCodeOf({ kind, name, input, id, headers }: Call, url: string): string {
  const method = name.split('.').map((part) => (/^[a-z]\w*$/.test(part) ? `.${part}` : `[${literalOf(part)}]`))
  const options = { urls: url, ...(Object.keys(headers).length > 0 && { headers }) }
  return [
    "import { createClient } from 'headrace/client'",
    "import type app from './app.js'",
    '',
    `const client = createClient<typeof app>(${literalOf(options)})`,
    kind === 'command'
      ? `const outcome = await client${method.join('')}(\n  ${literalOf(input)},\n  ${literalOf({ id })},\n)`
      : `const result = await client.query${method.join('')}(${literalOf(input)})`,
  ].join('\n')
}

/** Writes a JSON value as a person would write it in TypeScript. */
function literalOf(value: unknown): string {
  if (typeof value === 'string') return /['\\]/.test(JSON.stringify(value)) ? JSON.stringify(value) : `'${value}'`
  if (Array.isArray(value)) return `[${value.map(literalOf).join(', ')}]`
  if (typeof value !== 'object' || value === null) return String(value)
  const members = Object.entries(value).map(
    ([name, member]) => `${/^[a-z]\w*$/i.test(name) ? name : literalOf(name)}: ${literalOf(member)}`,
  )
  return members.length === 0 ? '{}' : `{ ${members.join(', ')} }`
}
