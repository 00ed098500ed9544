/** Generates example `curl` commands for a node that has just started. The user can paste them into a shell. */
import { parametersOf } from '../../../client/query-parameters.ts'
import type { AppDescription } from '../../../link/contract.ts'
import { shellWord } from '../../../std/text/shell-quoting.ts'
import { sampleInput } from '../../../std/json/sample-input.ts'

export interface InputSchemas {
  readonly components: { readonly schemas: Readonly<Record<string, unknown>> }
}

export function curlExamples(
  { commands: [command], queries: [query], identity }: AppDescription,
  openapi: InputSchemas,
  url: string,
  operationsUrl: string = url,
): string[] {
  const sample = (name: string): unknown => sampleInput(openapi.components.schemas[`${name}.input`])
  const lines: string[] = []
  const identityHeaders = (identity?.headers ?? []).map((name) => ` -H '${name}: …'`).join('')
  if (command !== undefined) {
    lines.push(...curlCommand(url, command, 'k1', JSON.stringify(sample(command)), identityHeaders))
    lines.push(`curl ${url}/outcomes/${command}/k1${identityHeaders}`)
  }
  if (query !== undefined) {
    const search = parametersOf(sample(query) ?? {}).exact
    lines.push(`curl ${shellWord(`${url}/queries/${query}${search === '' ? '' : `?${search}`}`)}${identityHeaders}`)
  }
  lines.push(`curl ${operationsUrl}/openapi.json`)
  return lines
}

/** The lines fit into 80 columns, unless the input is too long. */
export function curlCommand(url: string, command: string, id: string, input: string, identityHeaders = ''): string[] {
  return [
    `curl ${url}/commands/${command} \\`,
    `  -H 'Idempotency-Key: ${id}' -H 'Content-Type: application/json' \\`,
    ...(identityHeaders === '' ? [] : [` ${identityHeaders} \\`]),
    `  -d ${shellWord(input)}`,
  ]
}
